"""Writes, indexes and reads a topic's log in terms of messages.

Every message has an *ordinal*, which is its number within the topic, also called its offset.

- `topic_log`: assigns ordinals and append times, and searches by them.
- `pending_entry`: an entry that is being written.
- `stored_entry`: one entry of the log, which holds a batch of messages.
- `run`: consecutive entries, which are cached and delivered together.
- `entry_keys`: reads the keys of an entry's messages.
- `log_index`: estimates where in a ledger a message is stored, to compute backlog sizes.
- `compacted_log`: reads the compacted messages, and then the rest of the log.
- `compacted_blocks`, `compacted_entry`: the search in a compacted run, and its format.
- `owed_log`: reads the copies of messages that clients are owed after their retention.
- `tail_cache`: caches the newest runs.
- `log_reader`: reads ahead for one subscription.
- `priority_reader`: reads the messages of higher priorities first.
- `epoch_gate`: stops a reader where a resized topic's next layout epoch begins.
- `filtered_log`: applies a subscription's filter.
- `skipped_tags`: counts what that filter skips.
- `cut_entry`: removes from an entry the messages that a consumer must not receive.
- `chunk_positions`: finds where a chunked message begins and ends.
- `holes`: finds where a range of lost entries ends.
- `memory_log`: the in-memory log of a non-persistent topic.
- `run_store`: the interface for storing delayed messages in ledgers sorted by due time.
"""
