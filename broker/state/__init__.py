"""A topic's durable state apart from its messages, and the format in which it is stored.

No module of this package does I/O. An *ordinal* is a message's number in its topic, like an offset
in Kafka. A *mask* is a bitmap that selects messages of one entry.

- `state_records`: the records of the state ledger.
- `record_fields`: encodes the fields of those records.
- `cursor`: a subscription's acknowledged messages.
- `redelivery`: a subscription's failed messages.
- `suspects`: messages that were in flight to a consumer that was lost.
- `ordinal_heap`: finds the state of acknowledged entries, to drop it.
- `subscription_name`: names of subscriptions and broadcast members.
- `deduplication`: recognises resent batches.
- `producer_access`: shared and exclusive access of producers.
- `schedule_positions`: the progress of the schedule.
- `replication_state`: the state of replication, with its format in `replication_records`.
- `origin_map`: maps local ordinals to the ids that all clusters share.
"""
