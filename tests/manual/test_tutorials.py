"""Each tutorial, run as it is written in a network namespace, prints the output that it shows."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.documented_programs import REPOSITORY
from tests.server.local.home import home
from tests.server.network_namespace import inside_namespace
from tests.zookeeper_server import OWN_JARS

BLOCK = re.compile(r"^```(\w+)\n(.*?)^```", re.S | re.M)
NEXT_STEP = "-- next step --"
LIMIT_S = 480
IN_ANOTHER_TERMINAL = """\
{command} >server.log 2>&1 &
trap "kill $!; wait" EXIT
for _ in $(seq 1200); do grep -q "ready on" server.log && break; sleep 0.1; done
cat server.log
"""

__all__ = ["home"]


def steps_of(page: str) -> list[tuple[str, str]]:
    """Return the shell code of each step, and the output that the page shows for it."""
    steps = []
    for language, text in BLOCK.findall(page):
        if language == "text":
            steps[-1] = (steps[-1][0], text)
        elif language == "python":
            steps.append((f"python -W error - <<'END'\n{text}END\n", ""))
        elif text.startswith("magnetar standalone"):
            steps.append((IN_ANOTHER_TERMINAL.format(command=text.strip()), ""))
        else:
            steps.append((text, ""))
    return steps


def missing_lines(shown: str, printed: str) -> list[str]:
    """Return the shown lines from the first one on that was not printed in its turn."""
    lines = (" ".join(line.split()) for line in printed.splitlines())
    for index, wanted in enumerate(shown.splitlines()):
        pattern = re.escape(" ".join(wanted.split())).replace("…", ".*")
        if not any(re.fullmatch(pattern, line) for line in lines):
            return shown.splitlines()[index:]
    return []


def test_lines_must_be_whole_and_in_order():
    assert missing_lines("a  …\n2", "x\na b\n2\n") == []
    assert missing_lines("1\n2", "2\n1\n") == ["2"]
    assert missing_lines("1", "12\n") == ["1"]


@pytest.mark.timeout(LIMIT_S + 30)
@pytest.mark.parametrize(
    "name",
    [
        pytest.param("first_messages", marks=pytest.mark.extended),
        pytest.param("tenant", marks=pytest.mark.extended),
        pytest.param("local_cluster", marks=pytest.mark.slow),
        pytest.param("two_sites", marks=pytest.mark.slow),
    ],
)
def test_a_tutorial_prints_what_it_shows(name, home, tmp_path):
    steps = steps_of((REPOSITORY / f"docs/tutorials/{name}.md").read_text())
    script = f"echo '{NEXT_STEP}'\n".join(code for code, _ in steps)
    variables = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "ZOOKEEPER_JARS": str(OWN_JARS),
        "no_proxy": "*",
    }

    with inside_namespace() as inside:
        done = subprocess.run(
            [*inside, "bash", "-ec", script],
            cwd=tmp_path,
            env=os.environ | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=LIMIT_S,
        )

    assert done.returncode == 0, done.stdout
    assert any(shown for _, shown in steps)
    for (code, shown), printed in zip(steps, done.stdout.split(NEXT_STEP), strict=True):
        assert missing_lines(shown, printed) == [], code + printed
