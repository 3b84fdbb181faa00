"""python -m tests.interop.pulsar_clients [OPTIONS OF PYTEST]

With DEPLOYMENTS=pulsar, the scenarios run against Pulsar instead of Magnetar.
"""

import os
import sys
from pathlib import Path

from bench.peers.servers import pulsar
from tests.interop import network
from tests.interop.go_suite import suite
from tests.interop.pulsar_clients import programs

if __name__ == "__main__":
    programs.build()
    if "pulsar" in os.environ.get("DEPLOYMENTS", ""):
        suite.build()
        pulsar.download_server()
    sys.exit(network.run_isolated("-m", "pytest", str(Path(__file__).parent), *sys.argv[1:]))
