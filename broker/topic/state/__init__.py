"""A topic's durable state apart from its messages, and the format in which it is stored.

The state is stored as records in the topic's *state ledger*. No module of this package does I/O. An
*ordinal* is a message's number in its topic, like an offset in Kafka. A *mask* is a bitmap that
selects messages of one log entry.

- `state_records`: the records of the state ledger.
- `record_fields`: encodes the fields of those records.
- `cursor`: a subscription's acknowledged messages.
- `redelivery`: how often a subscription's messages failed, and when they are due again.
- `suspects`: messages that may have crashed a consumer.
- `ordinal_heap`: finds fully acknowledged log entries, so that their state can be freed.
- `subscription_name`: validates and builds subscription names.
- `deduplication`: recognises batches that a producer sends twice.
- `producer_access`: decides whether a producer gets shared or exclusive access.
- `schedule_positions`: how far the topic's delayed messages have been delivered.
- `replication_state`: the progress of replication to and from other clusters.
- `replication_records`: the records that store this progress.
- `origin_map`: maps local ordinals to the message ids that all clusters share.
- `offset_state`: the start offset, the positions of consumer groups, and an index of timestamps.
- `group_store`: the consumer groups and offsets of a coordinator.
- `offset_records`: the records that store these two.
- `priority_index`: the entries that have messages of each priority.
- `queue_records`: a queue, and the exchanges, queues and bindings of a namespace.
- `transaction_state`: a participant's open transactions and aborted messages.
- `release_times`: when transactions stopped hiding messages.
- `transaction_store`: the transactions and transactional ids of a coordinator.
- `transaction_records`: the records that store these two.
"""
