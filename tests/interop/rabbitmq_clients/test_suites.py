"""The integration tests of four clients. Their output is in build/interop/rabbitmq."""

import re
import sys
import tomllib
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from server.local.commands import ROOT
from tests.interop.rabbitmq_clients import programs
from tests.interop.rabbitmq_clients.programs import BUILT
from tests.interop.suites import output_of, pytest_results

pytestmark = pytest.mark.timeout(1_800)

EXPECTED = tomllib.loads(Path(__file__).with_name("expected_failures.toml").read_text())
MIN_SHARE = 0.95
PYTHON_SUITES = {
    "kombu": (programs.KOMBU, "t/integration/test_py_amqp.py"),
    # The tests with TLS need RabbitMQ's certificates, or call a public host.
    "py-amqp": (programs.PY_AMQP, "t/integration/test_rmq.py", "-k", "not tls"),
    "aio-pika": (programs.AIO_PIKA, "tests/test_amqp.py", "tests/test_rpc.py"),
}


def compare(suite: str, deployment: str, passed: set[str], failed: set[str]) -> None:
    print(f"{suite} against {deployment}: {len(passed)} passed; failed: {sorted(failed)}")
    assert passed
    assert len(passed) >= MIN_SHARE * len(passed | failed)
    names = {one.rpartition("::")[2].partition("[")[0] for one in failed}
    assert deployment == "rabbitmq" or names == set(EXPECTED[suite])


def test_amqp091_go(urls, deployment):
    source = (programs.GO_SOURCE / "integration_test.go").read_text()
    names = set(re.findall(r"^func (Test\w+)\(t ", source, re.M))
    names = {one for one in names if "Issue136" not in one}  # It opens 80,000 channels.
    output = output_of(
        [programs.AMQP091_GO, "-test.v", "-test.timeout=10m", f"-test.run=^({'|'.join(names)})$"],
        BUILT / f"amqp091-go-{deployment}.log",
        BUILT,
        AMQP_URL=f"{urls[0]}/",
    )

    passed = set(re.findall(r"^--- PASS: (\S+)", output, re.M))
    compare("amqp091-go", deployment, passed, names - passed)


@pytest.mark.parametrize("suite", PYTHON_SUITES)
def test_python_suite(urls, deployment, suite):
    (folder, *tests), address = PYTHON_SUITES[suite], urlsplit(urls[0])
    output = output_of(
        [sys.executable, "-m", "pytest", "-rA", "--timeout=60", "--timeout-method=signal", *tests],
        BUILT / f"{suite}-{deployment}.log",
        folder,
        PYTHONPATH=str(programs.PYTHON_PACKAGES) if suite == "aio-pika" else "",
        AMQP_URL=urls[0],
        RABBITMQ_HOST=address.hostname,
        RABBITMQ_5672_TCP=str(address.port),
    )

    compare(suite, deployment, *pytest_results(output))


def test_our_own_tests_describe_rabbitmq(urls, deployment):
    if deployment != "rabbitmq":
        pytest.skip("CI runs them against Magnetar")
    files = [f"tests/broker/protocols/amqp/test_{one}.py" for one in ("exchanges", "queues")]
    command = [sys.executable, "-m", "pytest", "-rA", *files]
    output = output_of(command, BUILT / "own-rabbitmq.log", ROOT, REAL_RABBITMQ=urls[0])

    passed, failed = pytest_results(output)
    print(f"our own tests against RabbitMQ: {len(passed)} passed; failed: {sorted(failed)}")
    assert passed and not failed
