"""Administration of topics, subscriptions and the cluster, independent of any protocol.

Any broker accepts any call. A call about a topic runs at the topic's owner: locally, or forwarded
through `broker.protocols.rpc.administration.peers`.

Modules, in reading order:

- `requests`: limits, times out, authorizes and audits every request
- `assembly`: creates and connects the objects of this package
- `interface`: the signatures of the operations on subscriptions and messages
- `routed`, `routed_subscriptions`, `routed_schedule`: send each call to the topic's owner
- `routing`: finds the owner of each partition, and retries if the owner changes
- `local`, `local_subscriptions`, `local_schedule`: run a call on a topic that this broker owns
- `catalog`: creates and lists topics in the metadata
- `tenant_limits`: the limits of tenants, and their usage
- `namespace_deletion`: deletes a namespace with its internal topics
- `partitioned_operations`: changes all partitions of a topic with a two-phase commit
- `local_operations`, `operation_values`: each partition's side of that commit, and its messages
- `clearing`: clears a backlog, with or without its delayed messages
- `subscribing`: keeps a subscription the same on all partitions
- `resizing`: adds and removes partitions, and deletes those that have drained
- `patterns`: records subscriptions that select topics by a name pattern
- `stats`, `merging`: statistics, and their sums over partitions
- `producer_names`: counts and forgets the producer names that are no longer used
- `placement`: the bookies that store each fragment of a topic's ledgers
- `stored_messages`: reads messages without consuming them
- `discard_preview`: counts what a seek or a skip would discard
- `backlog_analysis`: counts the messages of a backlog that its filter accepts
- `search`: finds messages by key, content or expression
- `trace`: reports the state of one message
- `diagnosis`: finds the problems of the cluster, for `magnetar doctor`
- `cluster_view`: lists all topics with their figures, and the cluster's last hour
- `inspection`, `local_inspection`: what each broker contributes to those four
- `backlogs`: lists the subscriptions of all topics by backlog
- `events`: lists the history of events
- `suspended_expiry`: finds where expiry is suspended, for a diagnosis
- `expiry`: deletes inactive topics and expired subscriptions
- `topic_users`: finds the subscriptions and groups that keep a topic without being its clients
- `inactive_permissions`: finds permissions that do not apply to the user or queue that they name
- `store_check`: checks a broker's object store for a diagnosis
- `failover`, `backlog_comparison`, `access_comparison`: make another cluster the active one
- `failover_statistics`: reads the statistics for that, here and at peers
- `origin_comparison`: finds the cluster that has most of a lost one, after a forced failover
- `sharing_rights`: authorizes each name in a batch of settings from a peer
- `groups`: Kafka's consumer groups and share groups
- `queues`: exchanges, queues and bindings
- `definitions`: imports and exports RabbitMQ's definitions
- `resources`: the exports and plans of `magnetar export` and `apply`
- `devices`: MQTT sessions and retained messages
- `transactions`: open transactions and half messages
- `clients`: connections, refusals, and the permissions of users
- `schemas`: lists the schemas of all namespaces, and shows and compares their versions
- `other_brokers`: asks all other brokers through the SDK
- `backups`: starts, shows and cancels backups
- `unclaimed`: recovers or deletes ledgers that were left over after a metadata restore
- `original_ledgers`: copies the objects of a restored cluster's original for an adoption
- `listing`: splits topic lists into pages
- `paging`: searches, sorts and pages the lists that span all brokers
- `places`: converts message ids and seek positions
- `limits`: size limits and timeouts
"""
