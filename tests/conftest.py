"""Settings and fixtures for all tests.

No test asserts how long something takes: tests pass in clocks, random generators, networks and
disks, or wait for a condition. A test that takes long is marked `extended` or `slow`.
"""

import functools
import gc
import logging
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import typer.testing
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from magnetar.authentication import VARIABLES
from server.garbage_collection import YOUNG_OBJECTS

pytest_plugins = ["tests.programs", "tests.s3_server", "tests.support.late_accept"]

# pytest explains a failed assertion only in test files, in conftest.py and in these modules.
pytest.register_assert_rewrite(
    "tests.bookie.endless_writer",
    "tests.bookie.served",
    "tests.broker.access.open_connections",
    "tests.broker.freeing",
    "tests.broker.protocols.http.console.kafka_groups",
    "tests.broker.protocols.kafka.admin_requests",
    "tests.broker.protocols.kafka.confluent_calls",
    "tests.broker.protocols.kafka.scram",
    "tests.broker.protocols.kafka.secured",
    "tests.broker.protocols.kafka.sharing",
    "tests.broker.protocols.kafka.transacting",
    "tests.broker.protocols.mqtt.offline_sessions",
    "tests.broker.protocols.mqtt.retaining",
    "tests.broker.protocols.pulsar.transacting",
    "tests.broker.schemas.confluent.serializing",
    "tests.client.cli.admin_shell",
    "tests.interop.kafka_clients.tools",
    "tests.interop.rabbitmq_clients.scenarios",
    "tests.ledger.scripted_bookie",
    "tests.ledger.virtual_time",
)

REPOSITORY = Path(__file__).resolve().parent.parent
QUICK = "not slow and not extended"
NOT_QUICK = re.compile(r"^pytestmark = \[?pytest\.mark\.(extended|slow)\b", re.MULTILINE)

# The same examples in every run, and no verdict that depends on how busy the machine is.
settings.register_profile(
    "magnetar", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("magnetar")
# Hypothesis would parse each imported module for constants, so its examples would depend on which
# tests have run before.
providers.is_local_module_file = lambda _path: False


@pytest.fixture(scope="session", autouse=True)
def _children_import_this_tree() -> None:
    """Let child processes import the packages of this tree."""
    found = [str(REPOSITORY), str(REPOSITORY / "client"), os.environ.get("PYTHONPATH", "")]
    os.environ["PYTHONPATH"] = os.pathsep.join(part for part in found if part)


@pytest.fixture(scope="session", autouse=True)
def _no_saved_contexts(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Keep commands from reaching the cluster that the developer works with."""
    os.environ["MAGNETAR_CONTEXTS_FILE"] = str(tmp_path_factory.mktemp("contexts") / "none.json")


@pytest.fixture(scope="session", autouse=True)
def _commands_are_built_once() -> Iterator[None]:
    """`CliRunner` would build the parsers of all commands again for each invocation."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(typer.testing, "_get_command", functools.cache(typer.main.get_command))
        yield


@pytest.fixture(autouse=True)
def _no_log_handler_outlives_its_test() -> Iterator[None]:
    """A command that runs in this process may log to a stream that its runner then closes."""
    root = logging.getLogger()
    before = [*root.handlers]
    yield
    for handler in [*root.handlers]:
        if type(handler) is logging.StreamHandler and handler not in before:
            root.removeHandler(handler)


@pytest.fixture(autouse=True)
def _no_credentials_outlive_their_test() -> Iterator[None]:
    """A command that runs in this process copies its credentials into the environment."""
    before = {name: os.environ.get(name) for name in VARIABLES}
    yield
    for name, value in before.items():
        os.environ.pop(name, None)
        if value is not None:
            os.environ[name] = value


@pytest.fixture
def counted_ledger_ids(monkeypatch) -> None:
    """Make brokers count ledger ids from zero, as 0.3 did, so that two clusters have the same."""
    from ledger.fresh_id import FreshIds

    def counting(*arguments, follows_clock: bool) -> FreshIds:
        return FreshIds(*arguments)

    monkeypatch.setattr("ledger.driver.FreshIds", counting)


@pytest.fixture(scope="module", autouse=True)
def _no_garbage_outlives_its_file() -> Iterator[None]:
    """Keep each collection short, and report an unclosed resource in the file that left it."""
    yield
    gc.collect()
    gc.freeze()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare each worker of `make test` the import of files that have no test for it."""
    if config.option.markexpr == QUICK and collection_path.match("test_*.py"):
        return bool(NOT_QUICK.search(collection_path.read_text())) or None
    return None


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Make garbage collections rare. They would take a tenth of the tests' time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()
        gc.collect()
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS, 20, 20)
