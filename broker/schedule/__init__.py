"""A topic's schedule: it keeps delayed messages, and fires them (appends them to the log) when due.

A message is durable in the schedule's own ledgers (`records`) before its receipt is sent. It is
identified by its *place* in those ledgers, and ordered by its *mark*: (due time, sequence number).
`core` keeps this order without I/O, and `schedule` is the asyncio shell around it. Each fired entry
carries the mark of its last message, so appending and recording the progress are one write.

Pending messages are kept as in an LSM tree: in a `memtable`, then in sorted `runs` on the bookies,
which `upkeep` writes, merges and deletes. `requests` implements `interface`: cancel, move and list.

Start reading at `core`. docs/adr/0022-delayed-messages-are-sorted-runs.md says why it is so.
"""
