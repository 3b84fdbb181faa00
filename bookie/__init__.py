"""The storage node, which stores the entries of ledgers durably and never changes them.

Formats and files:

- ``record``: the format of the log files
- ``log_files``: keeps the log files open and reads records from them
- ``usage``: counts how many bytes each ledger has in each file
- ``scan``: reads a log file from start to end, even if it is damaged
- ``ledger_state``: the stored state of a ledger and of the bookie
- ``checksummed``: checksums for small JSON files

Adds and reads:

- ``storage``: connects the parts, and has the rules for reads and fences
- ``adds``: accepts or refuses the adds of a request
- ``ledger_table``: the ledgers in memory
- ``log``: appends records, and syncs many of them at once (group commit)
- ``log_record``: a record in memory, and its stages
- ``record_batch``: the accepted records of a request, as they arrived
- ``pending``: the records that are not durable yet
- ``states``: records that a ledger is fenced or deleted, or that data was lost
- ``space``: refuses adds when the disk is nearly full
- ``memory``: divides the memory budget, and admits reads
- ``index``, ``rocks_index``: the index of entries and its RocksDB implementation
- ``indexer``: writes to the index in batches
- ``catch_up``: repairs the index after a failed write
- ``entry_reader``: reads entries from the cache and the log files
- ``stored_bodies``: looks up the entry that a repeated add is compared with

Startup:

- ``identity``: checks that the disk belongs to this bookie
- ``log_pass``: indexes a part of the log, and classifies its damage
- ``replay``: replays the log to bring the index up to date
- ``unread``: remembers what a start could not read, and reads it again
- ``loss``: decides what to do if data is missing from the log
- ``damage_report``: says what the bookie cannot serve, and why
- ``restore_detector``: detects that the disk or the metadata was restored from a backup

Background work:

- ``garbage``: removes the data of deleted ledgers
- ``compaction``: chooses the files that consist mostly of deleted data
- ``mover``: copies the live entries of such files, and deletes the files
- ``erasure``: rewrites every file that has deleted data, when an operator asks for it
- ``read_turns``: limits reads to leave time for writes
- ``repair``: finds lost or damaged entries and copies them from other bookies

The process:

- ``node``: creates, starts and stops the parts of a bookie
- ``server``: the port for brokers
- ``http``: the port for operators
- ``settings``, ``limits``: configuration
- ``counters``, ``metrics``, ``bookkeeper_metrics``: metrics
"""
