"""A topic at its owner, and the management of its storage space.

Start at `topic`, which ties the log, `topic_state`, publishing and subscriptions together.
`retention` frees ledgers, `backlog_quota` limits the backlog, and `space_report` says why a ledger
is kept. `memory_keeper` limits non-persistent topics.
"""
