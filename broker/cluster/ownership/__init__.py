"""Decides which broker serves a topic, and tracks the topics that this broker has loaded.

- `membership`: registers this broker in the cluster.
- `ownership`: decides which broker serves a persistent topic.
- `takeover_limiter`: spreads the takeovers from unresponsive brokers over time.
- `placement`: restricts the brokers that may serve a namespace.
- `topic_registry`: the topics that this broker has loaded.
- `claims`: gives up this broker's ownership of topics, so that other brokers can load them.
- `takeover_events`: records each takeover in the history of events.
- `takeovers`: handles a topic that changes owners while its old owner may still be running.
- `cut_off`: detects that other brokers can reach the metadata store but this one cannot.
- `memory_ownership`: decides which broker serves a non-persistent topic.
- `memory_topics`: creates and discards non-persistent topics.
- `cached_topics`: the namespaces, topics and policies as the scanners see them.
- `topic_scanner`: loads unused topics to apply retention and message expiry.
- `schedule_scanner`: loads topics without an owner to deliver their delayed messages.
- `replication_scanner`: loads topics without an owner to keep them replicating.
"""
