"""Each client publishes through one broker and subscribes through another."""

import json
from pathlib import Path

import pytest

from bench.peers.servers import run_tool
from tests.interop.mqtt_clients.programs import BUILT, MOSQUITTO_TOOLS, go_client
from tests.interop.rabbitmq_clients.scenarios import complete


@pytest.mark.parametrize("version", ["4", "5"])
@pytest.mark.parametrize("scheme", ["mqtt", "ws"])
def test_mqttjs(ports, deployment, scheme, version):
    if (deployment, scheme) == ("mosquitto", "ws"):
        pytest.skip("Mosquitto serves WebSocket on another port")
    program, urls = (
        Path(__file__).with_name("mqttjs.js"),
        [f"{scheme}://127.0.0.1:{x}" for x in ports],
    )

    complete("node", str(program), *urls, version, NODE_PATH=str(BUILT / "node_modules"))


def test_paho_go(ports):
    figures = json.loads(run_tool([str(go_client()), *map(str, ports), "5", "1"]))

    assert figures["messages_per_s"] and not figures["missing"]


@pytest.mark.parametrize("version", ["31", "311", "5"])
def test_mosquittos_tools(ports, version):
    def run(tool: str, port: int, *more: str) -> str:
        common = ("-h", "127.0.0.1", "-p", str(port), "-V", version, "-q", "2")
        return run_tool(
            ["timeout", "60", str(MOSQUITTO_TOOLS / f"mosquitto_{tool}"), *common, *more]
        )

    session = ("-c", "-i", f"tools{version}", "-t", f"{version}/#")
    run("sub", ports[1], *session, "-E")
    for payload in "abc":
        run("pub", ports[0], "-t", f"{version}/x", "-m", payload)

    assert run("sub", ports[1], *session, "-C", "3").split() == [*"abc"]
