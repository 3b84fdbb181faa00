"""Writes, indexes and reads a topic's log in terms of messages.

Every message has an *ordinal*, which is its number within the topic, like Kafka's offset.

- `topic_log`: assigns ordinals and append times, and searches by them.
- `stored_entry`: one entry of the log.
- `log_index`: estimates the byte offsets of ordinals.
- `tail_cache`: caches the newest entries.
- `log_reader`: reads ahead for one subscription.
- `filtered_log`: applies a subscription's filter.
- `cut_entry`: reduces an entry to some of its messages.
- `holes`: finds the extent of lost entries.
- `memory_log`: replaces the ledgers of a non-persistent topic.
- `run_store`: the schedule's interface to its stored runs.
"""
