"""Downloads MQTT clients, and the tests of those that ship any."""

import json
import shutil
import sys
import tarfile
from pathlib import Path
from typing import Final

from bench.peers.servers import mosquitto, run_tool
from bench.peers.servers.java import download
from server.local.commands import ROOT
from tests.interop.go_suite.suite import compile_tests

PAHO_GO: Final = "github.com/eclipse/paho.mqtt.golang@v1.5.2"
BUILT: Final = ROOT / "build" / "interop" / "mqtt"
PAHO_TESTS: Final = BUILT / "paho.test"
GO_SOURCE: Final = BUILT / "paho-go"
"""A link to the module in Go's cache."""
GMQTT: Final = BUILT / "gmqtt-0.8.0"
MOSQUITTO_TOOLS: Final = mosquitto.INSTALLED / "bin"


def go_client() -> Path:
    """Build `mqtt_devices.go`. The first time, this needs the network."""
    folder = BUILT / "devices"
    folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(Path(__file__).with_name("mqtt_devices.go"), folder)
    if not (folder / "go.sum").exists():
        (folder / "go.mod").write_text("module devices\n\ngo 1.27\n")
        run_tool(["go", "-C", str(folder), "get", PAHO_GO])
    run_tool(["go", "-C", str(folder), "build", "-buildvcs=false", "-o", "devices"])
    return folder / "devices"


def paho_jars() -> str:
    names = ("org.eclipse.paho.client.mqttv3", "org.eclipse.paho.mqttv5.client")
    return download("paho-java-1.2.5", *(f"org.eclipse.paho:{one}:1.2.5" for one in names))


def download_all() -> None:
    """Download what is missing. This needs the network."""
    go_client()
    paho_jars()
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
