"""Re-replication, which restores the missing copies of ledgers (R18).

A new bookie is added to a ledger's metadata only once it has its entries. Any number of processes
may repair the same ledger at once. ``bookie.repair`` decides which bookie does it, and when.

- ``roster``: the running, expected, lost and leaving bookies
- ``plan``: decides, without I/O, which copies a ledger needs
- ``copying``: verifies and fills one bookie's copy of a fragment
- ``repairer``: carries out the plan for one ledger
- ``restored``: the checks that follow a restore of the metadata
- ``throttle``: limits the rate of background work
- ``limits``: settings
- ``assembly``: creates and connects these parts
"""
