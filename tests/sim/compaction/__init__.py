"""The compaction workload: a keyed topic is compacted and read under faults."""
