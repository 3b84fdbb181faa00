"""Topic compaction: keeps the latest message of each key in a run beside the log.

`broker.topic.log.compacted_log` reads the result.

- `compactor`: decides when to compact one topic, and resumes or retries the work.
- `ages`: finds the ages that make compaction due, and the expiry of compacted messages.
- `rewrite`: reads the log and the old run, and writes the new run.
- `survivors`: decides which messages are kept, without I/O.
- `adoption`: finds a run again after the metadata was restored from a backup.
- `key_table`: finds the latest ordinal of each key, in bounded memory.
"""
