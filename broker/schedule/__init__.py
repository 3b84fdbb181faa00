"""A topic's schedule, which stores delayed messages until they are due.

Until then, they are stored in the schedule's own ledgers. The modules use these terms:

- A message *fires* when it is due and is appended to the topic's log.
- A *place* is a delayed message's id: the ledger, entry and batch index where it was first stored.
- A *mark* is a message's sort key: its due time and sequence number. Messages fire in this order.
- The *floor* is the minimum due time for new messages. It keeps them from sorting before messages
  that have already fired.
- To *move* a message is to reschedule it to another delivery time.

Each log entry of fired messages carries the sort key reached, so one write both appends the
messages and records the progress.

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
- `late`: keeps messages on time after the clock jumps backwards.
- `remaining`: the error for a topic that still has delayed messages.
"""
