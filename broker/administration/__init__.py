"""Administration of topics, subscriptions and the cluster, independent of any protocol.

Any broker accepts any call. A call about a topic runs at the topic's owner: locally, or forwarded
through `broker.rpc.administration.peers`.

Modules, in reading order:

- `requests`: limits, times out, authorizes and audits every request
- `assembly`: builds the administration of a broker
- `interface`: the operations that routed, local and remote administration share
- `routed`, `routed_subscriptions`, `routed_schedule`: the operations on any topic
- `routing`: runs work at the owners of a topic's partitions
- `local`, `local_subscriptions`, `local_schedule`: the operations at the owner
- `catalog`: creates and lists topics in the metadata
- `partitioned_operations`: changes all partitions of a topic, or none
- `local_operations`, `operation_values`: the part of each partition in such a change
- `subscribing`: subscriptions of partitioned topics
- `patterns`: pattern subscriptions
- `stats`, `merging`: statistics, and their sums over partitions
- `stored_messages`: reads messages without consuming them
- `failover`, `backlog_comparison`: moves a namespace to another cluster
- `access`: revoked tokens and refused clients
- `unclaimed`: ledgers that are missing from restored metadata
- `listing`, `places`, `limits`: pagination, positions and constants
"""
