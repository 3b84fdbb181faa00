"""Re-replication, which restores the missing copies of ledgers (R18).

A new bookie is added to a ledger's metadata only after the entries are copied to it. Any number of
processes may repair the same ledger at once. ``bookie.repair`` decides which bookie does it, and
when.

- ``roster``: tracks which bookies are running, down or being decommissioned
- ``plan``: decides, without I/O, which copies a ledger needs
- ``racks``: finds copies that should move to another rack
- ``copying``: finds the entries that a bookie lacks, and copies them to it
- ``repairer``: carries out the plan for one ledger
- ``restored``: checks for ledgers whose metadata was lost in a restore from a backup
- ``limits``: settings
- ``assembly``: creates and connects these parts
"""
