"""End-to-end tests of the classic uses of a message broker. Each file says what it shows.

Every test takes `cluster` and runs against a cluster in this process. `make test-all` also runs it
against real processes with their own ZooKeeper, which are killed with SIGKILL. Cases that need
hours or millions of messages run at full size in `make bench`.
"""
