"""Runs compiled Go tests against a standalone on port 8080, the only one they know.

    python -m tests.broker.protocols.http.rest.go_suite BUILD_FOLDER [EXPECTED_FAILURE...]

It runs only in a network namespace of its own, and prints each test's result as JSON.
BUILD_FOLDER has the test programs, and `packages`, which lists their source folders.
"""

import json
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

from tests.server.standalone import Standalone

HTTP_PORT = 8080


def admin_calls() -> str:
    with urlopen(f"http://127.0.0.1:{HTTP_PORT}/metrics") as reply:
        return re.findall(r"^magnetar_broker_admin_calls_total .*", reply.read().decode(), re.M)[0]


def run(program: Path, source: Path, name: str) -> dict[str, object]:
    """Run one test in its own process, because a test that panics would end all later ones."""
    before = admin_calls()
    done = subprocess.run(
        [program, "-test.v", "-test.timeout=90s", f"-test.run=^{name}$"],
        cwd=source,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    return {
        "name": name,
        "output": done.stdout,
        "called": admin_calls() != before,
        "passed": done.returncode == 0 and "--- SKIP" not in done.stdout,
    }


def main(build: Path, expected_failures: set[str]) -> None:
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "needs a network namespace"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    tests = [
        (program, source, name)
        for source in map(Path, (build / "packages").read_text().splitlines())
        for program in [build / f"{source.name}.test"]
        for name in subprocess.check_output([program, "-test.list=^Test"], text=True).split()
    ]
    server = Standalone(build / "data")
    server.port, server.admin_port = 6650, HTTP_PORT
    server.start()
    try:
        results = [run(*test) for test in tests if test[2] not in expected_failures]
        # These mostly wait for their timeouts, and may leave policies behind.
        with ThreadPoolExecutor(32) as pool:
            results += pool.map(
                lambda test: run(*test), [test for test in tests if test[2] in expected_failures]
            )
    finally:
        server.kill()
    json.dump(results, sys.stdout)


if __name__ == "__main__":
    main(Path(sys.argv[1]), {*sys.argv[2:]})
