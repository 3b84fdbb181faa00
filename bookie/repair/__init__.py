"""The background repair that every bookie of a cluster runs (R18), built on ``ledger.repair``.

- ``service``: runs the jobs below
- ``auditor``: re-replicates the ledgers of lost and decommissioned bookies
- ``scrubber``: verifies this bookie's entries and replaces damaged ones
- ``disk_check``: verifies this bookie's files and index
- ``limbo``: refills a disk that has lost data, then ends the limbo
- ``rejoining``: fetches the entries that the bookie missed while it was away
- ``worklist``: visits ledgers and retries those that failed
- ``status``: counters for the metrics
"""
