"""A broker imports a protocol only when it needs it."""

import subprocess
import sys

import pytest


@pytest.mark.extended
def test_a_broker_starts_without_the_rest_routes_and_the_pulsar_handler() -> None:
    program = "import sys, broker.node, server.parts; print(*sys.modules)"

    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()

    assert [name for name in loaded if "http.rest." in name] == ["broker.protocols.http.rest.api"]
    assert not [name for name in loaded if "broker.protocols.pulsar" in name]
