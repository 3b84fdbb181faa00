"""Maintenance commands that use the metadata and the bookies directly, and so need no broker.

Modules, in reading order:

- `connection`: connects a command to the metadata and the bookies
- `health`: finds problems by reading only the metadata
- `targets`: lists the servers for Prometheus
- `fsck`: reads and checks every copy of every ledger
- `objects`: checks the objects of offloaded ledgers
- `orphans`: finds and deletes ledgers that no topic uses
- `decommission`: moves all data off a bookie, so that the bookie can be removed
- `ledgers`: inspects and reads one ledger
- `log_scan`: checks the log files of a stopped bookie
- `metadata_transfer`: exports and imports the metadata of a stopped cluster, or marks it restored
- `stored_backups`: opens the store that a command names, and chooses a backup in it
- `restore`: restores a backup into a standalone's folder or a cluster
- `restore_plan`: adapts a backup's quorums and peers to that target
- `export_file`: the file format of exported metadata
"""
