"""The repair that every bookie of a cluster runs in the background (R18).

The `auditor` reads records and restores the copies of lost and leaving bookies. The `scrubber`
reads this bookie's own entries and, with `disk_check`, its files, and replaces damaged ones.
`limbo` refills a disk that lost data, and only then lets it deny entries again. `rejoining` fetches
what the bookie missed while it was away. `service` runs them all over `ledger.repair`.
"""
