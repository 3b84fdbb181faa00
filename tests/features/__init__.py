"""End-to-end tests of the features that docs/features.md lists.

Every test takes `cluster` and runs against a cluster in this process. `make test-all` also runs it
against real processes with their own ZooKeeper, which are killed with SIGKILL.
"""
