"""Only `python -m tests.interop.rocketmq_clients` runs these tests, in a network namespace."""

from tests.interop.network import is_isolated

collect_ignore_glob = [] if is_isolated() else ["test_*.py"]
