"""A topic's durable state apart from its messages, and the format in which it is stored.

The state is stored as records in the topic's *state ledger*. No module of this package does I/O. An
*ordinal* is a message's number in its topic, also called its offset. A *mask* is a bitmap that
selects messages of one log entry.

- `record_table`: encodes and decodes all kinds of records, including those of features.
- `record_format`, `record_fields`: how a module declares its records, and encodes their fields.
- `state_records`: the records of subscriptions, producers and checkpoints.
- `progress`: alone changes a subscription's `cursor`, failures and `aborted_inputs`.
- `aborted_inputs`: the messages that aborted transactions had acknowledged.
- `cursor`: a subscription's acknowledged messages.
- `skip_history`: why a cursor has passed messages that no consumer acknowledged, for traces.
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
- `cancelled_ids`: the cancelled delayed messages, for peers that are restored.
- `offset_state`, `offset_records`: the start offset, and an index of timestamps.
- `encrypted_batches`: the acknowledgements within encrypted batches.
- `priority_index`: the entries that have messages of each priority.
- `transaction_state`, `transaction_records`: the open transactions, and the aborted messages.
- `release_times`: when transactions stopped hiding messages.
"""
