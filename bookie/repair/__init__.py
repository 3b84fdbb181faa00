"""The background repair that every bookie of a cluster runs (R18), built on ``ledger.repair``.

- ``service``: runs the jobs below
- ``auditor``: re-replicates the ledgers of lost and decommissioned bookies
- ``scrubber``: verifies this bookie's entries and replaces damaged ones
- ``disk_check``: verifies this bookie's files and index
- ``limbo``: copies entries back from other bookies after this one has lost data
- ``rejoining``: fetches the entries that the bookie missed while it was down
- ``worklist``: a list of ledgers to repair, with retries
- ``status``: counters for the metrics
"""
