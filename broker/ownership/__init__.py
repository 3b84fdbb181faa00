"""Decides which broker serves a topic, and tracks the topics that this broker has loaded.

- `membership`: registers this broker in the cluster.
- `ownership`: decides which broker serves a persistent topic.
- `placement`: restricts the brokers that may serve a namespace.
- `topic_registry`: the loaded topics.
- `claims`: releases the topics whose records name this broker.
- `takeovers`: tracks takeovers by and from this broker.
- `cut_off`: detects that only this broker has lost the metadata store.
- `memory_ownership`, `memory_topics`: place and load non-persistent topics.
- `topic_scanner`: loads unused topics that need maintenance.
- `schedule_scanner`: loads unowned topics that have delayed messages.
- `replication_scanner`: loads unowned topics that are replicated.
"""
