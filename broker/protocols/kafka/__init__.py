"""Kafka's protocol. A connection works in one namespace, and names topics and groups within it.

The codec, without I/O:

- `codec`: encodes and decodes messages by their type annotations.
- `messages`: the requests and responses.
- `apis`: the supported APIs and versions, and the frames of their requests and responses.
- `produce_codec`: a faster codec for Produce.
- `config_values`: the types and defaults of the configs, and the parsing of their values.
- `recompression`: gives a batch the compression of its topic.
- `inbound`: checks a producer's batch, and turns it into the batch of an entry.
- `delays`: separates the records that have a delay header from the others.
- `outbound`: turns a fetched entry into a batch for a consumer.
- `configs`: converts between topic configs and policies.
- `tiering`: does so for the configs of tiered storage, and validates them.
- `scram`: the server's side of a SCRAM login.
- `errors`: chooses Kafka's code for an error.

The sessions:

- `handler`: opens the port.
- `connection`: reads a client's requests, and responds in their order.
- `produce_turn`: handles the small Produce requests of all connections together.
- `large_requests`: reads a produce request above the size limit, and skips what does not fit.
- `idle_timer`: times the waits of a connection.
- `client`: what the sessions of a connection share: its namespace and credentials.
- `login`: SASL.
- `rights`: checks rights on the cluster, and reports authorized operations.
- `replicas`: checks, stores and reports replication factors.
- `cluster`: describes brokers, topics and leaders.
- `produce`, `fetch`: write and read records.
- `topics`: creates, changes and deletes topics.
- `maintenance`: elections of leaders, and reassignments.
- `inspection`: describes producers and log directories, and lists what has configs.
- `quotas`: maps client quotas to the rates of the tenant.
- `acls`: describes, creates and deletes ACLs.
- `groups`, `consumers`: the members of classic groups, and of those that the coordinator assigns.
- `commits`: the offsets of groups.
- `share_groups`, `share_fetch`, `share_offsets`: the members, records and offsets of share groups.
- `share_configs`, `share_subscriptions`: their configs, and the subscriptions that they are.
- `transactions`: producer ids, and the transactions of producers.
- `users`: describes and changes the SCRAM credentials of users.
"""
