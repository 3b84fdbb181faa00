"""Which broker serves a topic, and which topics this broker has loaded.

`membership` registers the broker, `ownership` decides who serves a topic, `topic_registry` loads
and unloads topics. `placement` says which brokers may serve a namespace.
`topic_rounds` and `schedule_scanner` visit topics that no broker has loaded.
`memory_ownership` and `memory_topics` do the same for non-persistent topics, which have no record.
"""
