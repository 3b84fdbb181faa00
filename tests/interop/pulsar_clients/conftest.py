"""Only `python -m tests.interop.pulsar_clients` runs these tests: it builds their programs."""

from tests.interop.network import is_isolated

collect_ignore_glob = [] if is_isolated() else ["test_*.py"]
