"""The integration tests of franz-go and kafka-python. Their output is in build/interop/kafka."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.interop.kafka_clients.programs import BUILT, FRANZ_GO, KAFKA_PYTHON, PYTHON_PACKAGES

pytestmark = pytest.mark.timeout(1_800)

EXPECTED = tomllib.loads(Path(__file__).with_name("expected_failures.toml").read_text())
FRANZ_TESTS = "Test(Group|TxnEtl|848|Issue|Pause|AddRemove|Direct|Client_Produce)"
ONE_BROKER_ONLY = {"test_delete_records"}
"""It expects all partitions in one poll, but a poll returns after the first broker's response."""


def output_of(command: list, log: str, folder: Path, **variables: str) -> str:
    with (BUILT / log).open("w") as output:
        environment = {**os.environ, **variables}
        subprocess.run(
            command, cwd=folder, env=environment, stdout=output, stderr=output, check=False
        )
    return (BUILT / log).read_text()


def compare(suite: str, deployment: str, passed: list[str], failed: list[str]) -> None:
    print(f"{suite} against {deployment}: {len(passed)} passed; failed: {sorted(failed)}")
    assert passed
    undecided = ONE_BROKER_ONLY if deployment == "brokers" else set()
    assert deployment == "kafka" or set(failed) - undecided == set(EXPECTED[suite])


def test_franz_go(servers, deployment):
    output = output_of(
        [FRANZ_GO, "-test.v", "-test.parallel=4", "-test.timeout=15m", f"-test.run={FRANZ_TESTS}"],
        f"franz-go-{deployment}.log",
        BUILT,
        KGO_SEEDS=servers,
        KGO_TEST_RF="1",
        KGO_TEST_RECORDS="2000",
        KGO_TEST_MAX_TOPIC_PARTS="3",
    )

    passed, failed = (re.findall(rf"^--- {word}: (\S+)", output, re.M) for word in ("PASS", "FAIL"))
    assert "panic: " not in output
    compare("franz-go", deployment, passed, failed)


def test_kafka_python(servers, deployment):
    files = [
        f"test/integration/test_{one}_integration.py" for one in ("producer", "consumer", "admin")
    ]
    output = output_of(
        [sys.executable, "-m", "pytest", "-rA", "--timeout=60", "--timeout-method=signal", *files],
        f"kafka-python-{deployment}.log",
        KAFKA_PYTHON,
        PYTHONPATH=str(PYTHON_PACKAGES),
        KAFKA_ROOT=".",
        KAFKA_VERSION="4.3.0",
        KAFKA_URI=f"kafka://{servers.split(',')[0]}",
    )

    passed, failed = (
        re.findall(rf"^(?:{word}) test/\S+?::(\S+)", output, re.M)
        for word in ("PASSED", "FAILED|ERROR")
    )
    compare("kafka-python", deployment, passed, failed)
