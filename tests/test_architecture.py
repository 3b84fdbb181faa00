"""The imports of simulated modules, and the names in the architecture documents."""

import ast
import re
import subprocess
import sys
from pathlib import Path

import grimp

from magnetar.cli.server_packages import SERVER_PACKAGES

REPOSITORY = Path(__file__).resolve().parent.parent

CORES = [
    "magnetar.entry",
    "magnetar.sending.producer_core",
    "magnetar.topic",
    "metadata.store",
    "metadata.paths",
    "metadata.ledgers",
    "metadata.topics",
    "metadata.bookies",
    "metadata.brokers",
    "metadata.tenants",
    "metadata.cluster",
    "ledger.wire",
    "ledger.handshake",
    "ledger.driver",
    "ledger.managed_log",
    "ledger.state_log",
    "bookie.storage",
    "bookie.server",
    "bookie.index",
    "bookie.garbage",
    "tenants.policies",
    "tenants.resolver",
    "broker.topic.topic",
    "broker.service.broker",
    "broker.topic.forwarding.topic_queues",
    "broker.topic.forwarding.port",
    "broker.topic.forwarding.redrive",
    "broker.topic.pulling.pull_sessions",
]
"""Modules that the simulator runs. They must import nothing that it cannot simulate."""

UNSIMULATED = ("grpc", "kazoo", "rocksdict", "uvloop", "aiohttp")


def test_cores_load_nothing_that_cannot_be_simulated() -> None:
    code = (
        f"import sys\nfor core in {CORES!r}:\n    __import__(core)\n"
        f"    print(*[f'{{core}}:{{m}}' for m in {UNSIMULATED!r} if m in sys.modules])"
    )

    done = subprocess.run(
        [sys.executable, "-c", code], cwd=REPOSITORY, capture_output=True, text=True
    )

    assert done.returncode == 0, done.stderr
    assert done.stdout.split() == []


def is_defined(dotted: str) -> bool:
    """Return whether a dotted name is a package, a module, or a name in one of their files."""
    first, *rest = dotted.split(".")
    path = REPOSITORY / ("client/magnetar" if first == "magnetar" else first)
    while rest and (path / rest[0] / "__init__.py").exists():
        path /= rest.pop(0)
    if rest and (path / f"{rest[0]}.py").exists():
        source = (path / f"{rest.pop(0)}.py").read_text()
        return all(re.search(rf"^ *(class |def |async def )?{one}\b", source, re.M) for one in rest)
    return not rest or f'"{rest[0]}"' in (path / "__init__.py").read_text()


def test_a_module_is_not_found_in_another_package() -> None:
    assert is_defined("ledger.managed_log.ManagedLog") and is_defined("magnetar.Client")
    assert not is_defined("broker.managed_log") and not is_defined("ledger.managed_log.Missing")


def test_the_code_map_has_every_package_and_only_real_paths() -> None:
    text = (REPOSITORY / "ARCHITECTURE.md").read_text()
    code_map = text[text.index("## Code map") : text.index("## Dependency rules")]

    paths = set(re.findall(r"`(\w+/[\w./]*)`", code_map))

    assert {f"{name}/" for name in ("client/magnetar", *SERVER_PACKAGES)} <= paths
    assert [path for path in paths if not (REPOSITORY / path).exists()] == []


def test_modules_that_the_architecture_documents_name_exist() -> None:
    dotted = re.compile(rf"`((?:{'|'.join(['magnetar', *SERVER_PACKAGES])})(?:\.\w+)+)`")
    pages = [REPOSITORY / "ARCHITECTURE.md", *REPOSITORY.glob("docs/internals/*.md")]
    pages += REPOSITORY.glob("docs/adr/*.md")

    missing = [
        f"{page.name}: {name}"
        for page in pages
        for name in dotted.findall(page.read_text().partition("## Rejected alternatives")[0])
        if not is_defined(name)
    ]

    assert missing == []


def test_the_architecture_explains_each_group_of_the_broker() -> None:
    text = (REPOSITORY / "ARCHITECTURE.md").read_text()
    broker = REPOSITORY / "broker"
    entries = [one for one in broker.iterdir() if one.name != "__pycache__"]
    groups = ("cluster", "features", "service", "topic")
    folders = [one.parent.name for x in groups for one in (broker / x).glob("*/__init__.py")]

    assert [x.name for x in entries if f"`broker/{x.name}" not in text] == ["__init__.py"]
    assert [one for one in folders if f"`{one}/`" not in text] == []


def test_no_port_imports_a_store_that_would_change_the_cluster_without_an_operation() -> None:
    stores = [
        f"{path.name}: {name.name}"
        for path in (REPOSITORY / "broker/protocols").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ImportFrom) and node.module.startswith(("tenants", "metadata"))
        for name in node.names
        if name.name.endswith(("Administration", "MetadataStore"))
    ]

    assert stores == []


def test_no_import_cycle_in_a_topic_has_more_than_four_files() -> None:
    """Imports for types and inside functions count too, and so do files outside the package."""
    graph = grimp.build_graph("broker", cache_dir=None)
    cycles = {
        frozenset({name, *graph.find_upstream_modules(name) & graph.find_downstream_modules(name)})
        for name in graph.find_descendants("broker.topic")
    }

    assert [sorted(cycle) for cycle in cycles if len(cycle) > 4] == []
