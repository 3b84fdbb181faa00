"""The tests of two clients. Their output is in build/interop/mqtt."""

import re
import sys
import tomllib
from pathlib import Path

import pytest

from server.local.commands import ROOT
from tests.interop.mqtt_clients import programs
from tests.interop.mqtt_clients.programs import BUILT
from tests.interop.suites import output_of, pytest_results

pytestmark = pytest.mark.timeout(1_800)

EXPECTED = tomllib.loads(Path(__file__).with_name("expected_failures.toml").read_text())
PYTEST = [sys.executable, "-m", "pytest", "-rA", "--timeout=60", "--timeout-method=signal"]


def compare(suite: str, deployment: str, passed: set[str], failed: set[str]) -> None:
    print(f"{suite} against {deployment}: {len(passed)} passed; failed: {sorted(failed)}")
    assert passed and (deployment == "mosquitto" or failed == set(EXPECTED[suite]))


def test_paho_go(ports, deployment):
    source = (programs.GO_SOURCE / "fvt_client_test.go").read_text()
    names = set(re.findall(r"^func (Test\w+)\(t ", re.sub(r"(?s)/\*.*?\*/", "", source), re.M))
    command = [
        programs.PAHO_TESTS,
        "-test.v",
        "-test.timeout=5m",
        f"-test.run=^({'|'.join(names)})$",
    ]

    output = output_of(command, BUILT / f"paho-{deployment}.log", BUILT, TEST_FVT_ADDR="127.0.0.1")

    passed = set(re.findall(r"^--- PASS: (\S+)", output, re.M))
    compare("paho-go", deployment, passed, names - passed)


def test_gmqtt(ports, deployment):
    command = [
        *PYTEST,
        "-c",
        "/dev/null",
        "--rootdir=.",
        "--asyncio-mode=auto",
        "tests/test_mqtt5.py",
    ]

    output = output_of(command, BUILT / f"gmqtt-{deployment}.log", programs.GMQTT, TOKEN="")

    compare("gmqtt", deployment, *pytest_results(output))


def test_our_own_tests_describe_mosquitto(ports, deployment):
    if deployment != "mosquitto":
        pytest.skip("CI runs them against Magnetar")
    command = [*PYTEST, "tests/broker/protocols/mqtt/test_protocol.py"]

    output = output_of(command, BUILT / "own.log", ROOT, REAL_MQTT=f"127.0.0.1:{ports[0]}")

    passed, failed = pytest_results(output)
    print(f"our own tests against Mosquitto: {len(passed)} passed; failed: {sorted(failed)}")
    assert passed and not failed
