"""python -m tests.interop.rabbitmq_clients [OPTIONS OF PYTEST]

With DEPLOYMENTS=rabbitmq, the tests run against RabbitMQ instead of Magnetar.
"""

import sys
from pathlib import Path

from tests.interop import network
from tests.interop.rabbitmq_clients import programs

if __name__ == "__main__":
    programs.download_all()
    pytest = ("-m", "pytest", str(Path(__file__).parent))
    sys.exit(network.run_isolated(*pytest, *sys.argv[1:]))
