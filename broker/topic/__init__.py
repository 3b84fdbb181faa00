"""A topic on the broker that owns it, and the management of its storage space.

- `topic`: connects the log, the producers and the subscriptions.
- `context`: the objects that all topics of a broker share.
- `factory`: creates `Topic` objects.
- `topic_state`: stores and recovers the state of subscriptions and producers.
- `restore_gap`: skips offsets after a restore from a backup.
- `partition_layout`: marks where a resize takes effect, and drains a removed partition.
- `queue_roles`: makes a topic a queue, or the coordinator of a namespace's exchanges.
- `holds`: lists who still needs the topic's messages.
- `retention`: deletes consumed ledgers.
- `backlog_quota`: limits the backlog.
- `backlog_summary`: finds the size and age of each backlog.
- `expiry_timer`: moves messages to the dead-letter topic as soon as they expire.
- `truncation`: deletes all messages of a topic.
- `space_report`: explains why each ledger has not been deleted yet.
- `dead_letter_detection`: recognises dead-letter topics.
- `memory_keeper`: limits the memory of non-persistent topics.
"""
