"""`magnetar local` with real servers."""

import json
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from server.local.commands import magnetar
from tests.zookeeper_server import OWN_JARS, missing_for_zookeeper

FREE_PORTS = "--port=0 --http-port=0"
START_SMALL = f"local start --bookies=1 --brokers=1 --store=embedded {FREE_PORTS} --json"

pytestmark = pytest.mark.timeout(480)


def begin(arguments: str) -> subprocess.Popen[str]:
    command = magnetar(*arguments.split())
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def output_of(process: subprocess.Popen[str]) -> str:
    printed, logged = process.communicate()
    assert process.returncode == 0, logged
    return printed


def processes_in(folder: Path) -> list[str]:
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cwd").readlink().is_relative_to(folder):
                found.append(process.name)
    return found


@pytest.mark.slow
def test_a_cluster_keeps_its_messages_and_addresses_across_kills_and_a_stop(home, monkeypatch):
    script = f"""
        magnetar local start {FREE_PORTS}
        magnetar produce orders -m first
        magnetar local add bookie
        magnetar local kill broker-1 bookie-1
        magnetar produce orders -m second
        magnetar local stop
        magnetar local start {FREE_PORTS}
        magnetar read orders
        magnetar local purge --yes
    """
    monkeypatch.setenv("ZOOKEEPER_JARS", str(OWN_JARS))
    function = f'magnetar() {{ "{sys.executable}" -m magnetar "$@"; }}\n'

    done = subprocess.run(["bash", "-euc", function + script], capture_output=True, text=True)

    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith("first\nsecond\n")
    before, after = re.findall(r"magnetar://\S+", done.stdout)
    assert before == after
    assert ("zk://" in done.stdout) != bool(missing_for_zookeeper())
    assert processes_in(home) == []
    assert not (home / "local").exists()


@pytest.mark.extended
def test_two_starts_at_once_give_one_named_cluster_that_can_grow(home, monkeypatch):
    monkeypatch.setenv("MAGNETAR_BROKER_HOST", "meant for another broker")

    first, second = map(output_of, [begin(START_SMALL), begin(START_SMALL)])

    assert first == second
    assert len(processes_in(home)) == 3
    output_of(begin("local add broker"))
    output_of(begin("local kill broker-1"))
    [cluster] = json.loads(output_of(begin("--context local admin clusters list --json")))
    assert cluster["name"] == "local"


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_start_leaves_no_unknown_process(home, number):
    with begin(START_SMALL) as starting:
        assert any("starting broker-1" in line for line in starting.stderr)
        starting.send_signal(number)
        starting.communicate()

    if number == signal.SIGKILL:
        assert processes_in(home)
        output_of(begin("local purge --yes"))
    assert starting.returncode != 0
    assert processes_in(home) == []
    assert not (home / "local").exists()
