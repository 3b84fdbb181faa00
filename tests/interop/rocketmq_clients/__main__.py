"""python -m tests.interop.rocketmq_clients [OPTIONS OF PYTEST]"""

import sys
from pathlib import Path

from tests.interop import network
from tests.interop.rocketmq_clients import programs

if __name__ == "__main__":
    programs.download_all()
    pytest = ("-m", "pytest", str(Path(__file__).parent))
    sys.exit(network.run_isolated(*pytest, *sys.argv[1:]))
