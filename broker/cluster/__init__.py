"""Which topics exist, which broker owns each, and how brokers reach that owner.

- `catalog`: creates, lists, watches and deletes topics.
- `ownership`: decides which broker serves a topic, and tracks the loaded topics.
- `balance`: moves topics between brokers.
- `topic_locator`: finds the owner of a topic, and opens the topic.
- `topic_loader`: claims and recovers a topic.
- `leaders`: names the leader of a partition without loading it.
- `owner_calls`: calls the owners of several topics, with one request per broker.
- `links`: streams from any broker to the owner of a topic.
- `maintenance`: periodic work on the loaded topics.
- `uptime`: since when the cluster has run without an outage.
- `restored_objects`: finds the ledgers that were offloaded after the backup of restored metadata.
- `lag_report`: writes the replication lag of the loaded topics to the metadata.
"""
