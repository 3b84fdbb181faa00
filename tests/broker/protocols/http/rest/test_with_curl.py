"""A standalone server, administered with curl."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from tests.programs import needs
from tests.server.standalone import Standalone, standalone

PAGE = Path(__file__).resolve().parents[5] / "docs/reference/rest.md"
COMMANDS = re.findall(r"^\| .*\| `(curl .*)` \|$", PAGE.read_text(), re.M)
SETTINGS = "\n".join(re.findall(r"^    ((?:api|json)=.*)$", PAGE.read_text(), re.M))

__all__ = ["standalone"]


@needs("curl")
@pytest.mark.extended
def test_the_documented_calls_keep_a_backlog_and_drain_it(standalone: Standalone) -> None:
    settings = SETTINGS.replace("8080", str(standalone.admin_port))

    def run(command: str) -> str:
        command = command.replace("curl", "curl --silent --show-error --fail-with-body", 1)
        done = subprocess.run(
            ["bash", "-c", f"{settings}\n{command}"], capture_output=True, text=True, timeout=60
        )
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def backlog() -> int:
        stats = json.loads(run("curl $api/persistent/shop/orders/paid/stats"))
        return stats["subscriptions"]["billing"]["msgBacklog"]

    standalone.start()
    assert len(COMMANDS) == 11
    for command in COMMANDS:
        run(command)
    retention = json.loads(run("curl $api/namespaces/shop/orders/retention"))
    assert retention == {"retentionTimeInMinutes": 60, "retentionSizeInMB": 100}

    assert json.loads(run("curl $api/persistent/shop/orders/sent/partitions"))["partitions"] == 2

    subprocess.run(
        standalone.command("produce", "shop/orders/paid", "-m", "one", "-m", "two"),
        check=True,
        timeout=60,
    )
    assert backlog() == 2
    subprocess.run(
        standalone.command("consume", "shop/orders/paid", "-s", "billing", "-n", "1"),
        check=True,
        timeout=60,
        stdout=subprocess.DEVNULL,
    )
    assert backlog() == 1
    run(COMMANDS[-1])
    assert backlog() == 0
