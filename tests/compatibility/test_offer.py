"""Programs, scripts and dashboards written for a release still find every name they use."""

from __future__ import annotations

import importlib
import json
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Any

import pytest

from magnetar.cli.parsing.words import canonical_spelling
from tests.compatibility.conftest import SINCE_0_3
from tests.compatibility.offer import commands, python_names, routes, settings

MADE_BY_THE_SDK = (
    "Acknowledgement",
    "Consumer",
    "Message",
    "PartitionedProducer",
    "Producer",
    "PullConsumer",
    "Reader",
    "Reply",
    "Ticket",
    "Tickets",
    "Admin",
    "Cluster",
    "Messages",
    "Schedule",
    "Subscriptions",
    "Tenants",
    "Namespaces",
    "Policies",
    "Topics",
    "Brokers",
    "Bookies",
    "Clusters",
    "Permissions",
    "Exchanges",
    "Queues",
    "Schemas",
    "Ledgers",
    "Access",
    "MultiTopicReader",
    "TableView",
    "Transaction",
    "Acls",
    "Backups",
    "Connections",
    "Devices",
    "Groups",
    "Transactions",
    "Users",
)
"""Nobody else calls their constructors."""
RAISED_DEFAULTS = {"kafka.max_request_bytes": 32 << 20, "mqtt.max_subscriptions": 10_000}
"""Limits whose defaults now refuse less."""


MODULES_OF_0_1 = [
    "acknowledgement_timeouts",
    "acknowledgements",
    "attempts",
    "backoff",
    "batch",
    "batch_receive_policy",
    "client",
    "closable",
    "connection",
    "consumer",
    "consumer_link",
    "consumer_options",
    "consuming",
    "dead_letter",
    "dead_letter_policy",
    "enums",
    "errors",
    "failed_keys",
    "handling",
    "ids",
    "inbox",
    "intercepted_consumer",
    "intercepted_producer",
    "interceptors",
    "key_lanes",
    "keyed_queue",
    "listener",
    "listeners",
    "merged_receive",
    "message",
    "message_id",
    "multi_topic_consumer",
    "multi_topic_reader",
    "murmur3",
    "negative_acknowledgements",
    "owner_calls",
    "partitioned_producer",
    "partitioned_tickets",
    "picked_view",
    "producer",
    "producer_cache",
    "producer_core",
    "pull",
    "pull_log",
    "reader",
    "receive_queue",
    "redelivery_backoff",
    "redrive",
    "requests",
    "routing",
    "scheduled_id",
    "send_options",
    "service_url",
    "ticket",
    "together",
    "topic",
    "topic_choice",
    "topic_members",
    "topic_schedule",
    "topic_watch",
    "waiters",
]


def offered(release: Path, part: str) -> dict[str, Any]:
    found = json.loads((release / "offer.json").read_text())[part]
    assert found
    return dict(found)


def problems_of_call(then: list[list[Any]], now: list[list[Any]]) -> list[str]:
    """Why a call that was right then may fail now."""
    by_name = {name: (kind, required) for name, kind, required in now}
    takes_any = any(kind == "VAR_KEYWORD" for _, kind, _ in now)
    problems = []
    for name, kind, required in then:
        if name not in by_name:
            if not (takes_any or kind.startswith("VAR")):
                problems.append(f"{name} is gone")
        elif by_name[name][1] and not required:
            problems.append(f"{name} must be given now")
        elif kind == "POSITIONAL_OR_KEYWORD" and by_name[name][0] != kind:
            problems.append(f"{name} is {by_name[name][0]} now")
    positional = [name for name, kind, _ in then if kind == "POSITIONAL_OR_KEYWORD"]
    if [name for name, kind, _ in now if kind == "POSITIONAL_OR_KEYWORD"][: len(positional)] != (
        positional
    ):
        problems.append("the order of its arguments changed")
    known = {name for name, *_ in then}
    return problems + [
        f"{name} must be given"
        for name, kind, required in now
        if required and name not in known and not kind.startswith("VAR")
    ]


def test_a_call_is_only_widened():
    then = [["self", "POSITIONAL_OR_KEYWORD", True], ["topic", "POSITIONAL_OR_KEYWORD", True]]
    more = [*then, ["size", "KEYWORD_ONLY", False]]

    assert problems_of_call(then, more) == []
    assert problems_of_call(more, then) == ["size is gone"]
    assert problems_of_call(then, [*then, ["size", "KEYWORD_ONLY", True]]) == ["size must be given"]
    assert "the order of its arguments changed" in problems_of_call(then, then[::-1])


def test_names_and_arguments_of_the_sdk(release: Path):
    now = python_names()
    problems = []
    for name, then in offered(release, "python").items():
        owner, _, last = name.rpartition(".")
        if name not in now:
            problems.append(f"{name} is gone")
        elif last == "__init__" and owner.rpartition(".")[2] in MADE_BY_THE_SDK:
            continue
        elif then and isinstance(then[0], list):
            problems += [f"{name}: {one}" for one in problems_of_call(then, now[name] or [])]
        elif then and not set(then) <= set(now[name] or ()):
            problems.append(f"{name} is no {set(then) - set(now[name] or ())} any more")
    assert problems == []


@pytest.mark.parametrize("name", [*MODULES_OF_0_1, "handlers.key_lanes"])
def test_modules_of_the_sdk(name: str):
    module = importlib.import_module(f"magnetar.{name}")

    assert sys.modules[f"magnetar.{name}"] is module
    assert importlib.import_module(module.__name__) is module
    assert module.__spec__.name == module.__name__


def as_parsed(flag: str) -> str:
    """As the command line takes it, which knows earlier names."""
    dashes = "--" if flag.startswith("--") else "-"
    return dashes + canonical_spelling(flag.removeprefix(dashes))


def test_commands_and_options(release: Path):
    now = commands()
    problems = []
    for path, then in offered(release, "commands").items():
        if path not in now:
            problems.append(f"{path} is gone")
            continue
        for kind in ("options", "switches"):
            gone = {one for one in then[kind] if as_parsed(one) not in now[path][kind]}
            problems += [f"{path} {flag} is gone" for flag in sorted(gone)]
        arguments = then["arguments"]
        if [name for name, _ in now[path]["arguments"][: len(arguments)]] != [
            name for name, _ in arguments
        ] or any(required for _, required in now[path]["arguments"][len(arguments) :]):
            problems.append(f"{path} takes other arguments")
    assert problems == []


@SINCE_0_3
def test_settings_keep_their_defaults_and_bounds(release: Path):
    now = settings()
    for process, then in offered(release, "settings").items():
        raised = {key: [x, *then[key][1:]] for key, x in RAISED_DEFAULTS.items() if key in then}
        assert {key: now[process].get(key) for key in then} == then | raised


@SINCE_0_3
def test_rest_routes(release: Path):
    then = json.loads((release / "offer.json").read_text())["routes"]

    assert then and set(then) - set(routes()) == set()


def test_metrics(release: Path, cluster_metrics: dict[str, list[str]]):
    then = offered(release, "metrics")

    assert {name: cluster_metrics.get(name) for name in then} == then


@pytest.mark.parametrize(
    ("own_file", "first"),
    [
        ("other.py", "assert importlib.util.find_spec('serverlib') is None"),
        ("serverlib/__init__.py", ""),
        ("serverlib/runtime.py", "import serverlib"),
    ],
)
def test_an_application_still_imports_what_moved_to_the_servers(tmp_path, own_file, first):
    (tmp_path / own_file).parent.mkdir(exist_ok=True)
    (tmp_path / own_file).touch()
    client = str(Path(__file__).resolve().parents[2] / "client")
    libraries = sysconfig.get_path("purelib")
    program = f"""
import importlib.util, sys
sys.path += [{str(tmp_path)!r}, {client!r}, {libraries!r}]
{first}
from magnetar.runtime.tcp import TcpNetwork
from magnetar.runtime import file_disk, folder_store, log_throttle, object_store, ports
from magnetar.runtime import s3_keys, s3_store, tls, tls_server
assert folder_store.ObjectNotFound is object_store.ObjectNotFound
assert importlib.util.find_spec("broker") is None
import serverlib
assert serverlib.__path__[0].startswith({str(tmp_path)!r}) == {own_file.startswith("serverlib")}
"""

    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", program], cwd=tmp_path, capture_output=True, text=True
    )

    assert done.returncode == 0, done.stderr
