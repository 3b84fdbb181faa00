"""Backups of a running cluster, with its messages. The rules B1 to B7 are in docs/protocol.md.

- ``participant``: each broker's part in a cut, which is the moment that a backup stands for
- ``mirror``: a copy of the metadata, kept current from the changes that brokers report
- ``cut``: pauses all brokers briefly, to find the metadata and the ledgers' ends at one moment
- ``manifest``: the formats that describe a backup, without I/O
- ``repository``: the backups in an object store: reads, lists, verifies and deletes them
- ``rechecks``: which stored segments are read again before they are reused
- ``copier``: copies the ledgers of a cut, except for what the store already has
- ``runner``: runs a broker's backup, and stores its progress
- ``restore_checks``: whether a backup is whole, and a cluster is empty and large enough
- ``verification``: reads and checks all of a backup
- ``restore_reader``: reads a backup's entries, with retries
- ``restore_damage``: chooses what to restore of a damaged backup
- ``restore``: fills an empty cluster from a backup
- ``original``: records where a restored cluster comes from
- ``limits``: settings
"""
