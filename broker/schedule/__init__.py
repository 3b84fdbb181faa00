"""A topic's schedule, which stores delayed messages until they are due.

A due message *fires*: it is appended to the topic's log. Until then it is durable in the schedule's
own ledgers. A message is identified by its *place* in those ledgers, and ordered by its *mark*, a
pair of due time and sequence number. Each fired entry carries the mark of its last message, so
appending it and recording the progress are one write. The *floor* is the earliest due time that a
new message can get.

Pending messages are stored as in an LSM tree: first in a memtable, then in sorted runs on the
bookies. docs/adr/0022-delayed-messages-are-sorted-runs.md gives the reasons.

- `core`: the state machine, without I/O.
- `schedule`: the asyncio driver of the core.
- `records`: the format of the schedule's ledgers.
- `in_flight`: records that are being written.
- `memtable`, `pending_batch`: pending messages in memory.
- `runs`: pending messages on the bookies.
- `loading`: prefetches the blocks of runs.
- `tombstones`: finds cancelled and moved messages in runs.
- `compaction`: writes, merges and deletes runs.
- `memory`: limits the memory of all schedules of a broker.
- `requests`: cancels, moves and lists messages, with result types in `interface`.
- `history`: remembers cancellations and moves.
- `late`: keeps messages on time after the clock is set back.
- `remaining`: the error for a topic that still has delayed messages.
"""
