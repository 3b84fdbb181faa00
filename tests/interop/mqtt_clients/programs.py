"""Downloads MQTT clients, and the tests of those that ship any."""

from __future__ import annotations

import json
import sys
import tarfile
from pathlib import Path
from typing import Final

from bench.mqtt_rows import PAHO_GO, go_client
from bench.peers.servers import mosquitto, run_tool
from server.local.commands import ROOT
from tests.interop.go_suite.suite import compile_tests

BUILT: Final = ROOT / "build" / "interop" / "mqtt"
PAHO_TESTS: Final = BUILT / "paho.test"
GO_SOURCE: Final = BUILT / "paho-go"
"""A link to the module in Go's cache."""
GMQTT: Final = BUILT / "gmqtt-0.8.0"
MOSQUITTO_TOOLS: Final = mosquitto.INSTALLED / "bin"


def download_all() -> None:
    """Download what is missing. This needs the network."""
    go_client()
    mosquitto.install()
    if (BUILT / "complete").exists():
        return
    BUILT.mkdir(parents=True, exist_ok=True)
    run_tool(["npm", "install", "--prefix", str(BUILT), "--ignore-scripts", "mqtt@5"])
    source = ("--no-binary=gmqtt", "--no-deps", f"--dest={BUILT}", "gmqtt==0.8.0")
    run_tool([sys.executable, "-m", "pip", "--quiet", "download", *source])
    with tarfile.open(f"{GMQTT}.tar.gz") as archive:
        archive.extractall(BUILT, filter="data")
    found = json.loads(run_tool(["go", "-C", str(BUILT), "mod", "download", "-json", PAHO_GO]))
    GO_SOURCE.unlink(missing_ok=True)
    GO_SOURCE.symlink_to(found["Dir"])
    compile_tests(Path(found["Dir"]), PAHO_TESTS)
    (BUILT / "complete").touch()
