"""The storage node, which stores the entries of ledgers durably and never changes them.

Formats and files:

- ``record``: the format of the log files
- ``log_files``: the open log files
- ``usage``: the live bytes of each ledger in each file
- ``scan``: sequential reading of a file that may be damaged
- ``ledger_state``: the stored state of a ledger and of the bookie
- ``checksummed``: checksums for small JSON files

Adds and reads:

- ``storage``: the rules for adds, reads and fences
- ``ledger_table``: the ledgers in memory
- ``log``: group commit
- ``pending``: the records that are not durable yet
- ``states``: fencing, deletion and limbo
- ``space``: read-only mode
- ``index``, ``rocks_index``: the index of entries and its RocksDB implementation
- ``indexer``: batched writes to the index
- ``catch_up``: recovery of the index after a failed write
- ``entry_reader``: reads from the cache and the log files

Startup:

- ``identity``: cookie validation
- ``replay``: replay of the log
- ``loss``: handling of lost data
- ``restore_detector``: detection of a restored disk or metadata store

Background work:

- ``garbage``: garbage collection of deleted ledgers
- ``compaction``: rewriting of files that are mostly dead
- ``pace``, ``yielding``: pauses that leave time for requests
- ``repair``: auditing, re-replication and scrubbing

The process:

- ``node``: assembly, startup and shutdown
- ``server``: the port for brokers
- ``http``: the port for operators
- ``settings``, ``limits``: configuration
- ``counters``, ``metrics``, ``bookkeeper_metrics``: metrics
"""
