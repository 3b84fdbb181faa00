"""A topic on the broker that owns it, and the management of its storage space.

- `topic`: connects the log, the producers and the subscriptions.
- `context`: the objects that all topics of a broker share.
- `factory`: creates topics.
- `topic_state`: writes and recovers the state ledger.
- `retention`: deletes consumed ledgers.
- `backlog_quota`: limits the backlog.
- `expiry_timer`: dead-letters expired messages on time.
- `truncation`: deletes all messages.
- `space_report`: explains why each ledger is kept.
- `dead_letter_detection`: recognises dead-letter topics.
- `memory_keeper`: limits the memory of non-persistent topics.
"""
