"""The actions, each with a function that chooses its arguments.

- `registry`: lists the actions, and has what their choices share.
- `topics`: creates, grows, describes and deletes topics.
- `configs`: sets and reads configs.
- `offsets`: translates Kafka's offsets, some of which are markers of transactions.
- `records`: writes, reads and deletes records.
- `cleanup`: waits for retention and compaction.
- `groups`, `consumers`: members of the classic protocol, and of the protocol `consumer`.
- `shares`: the members, records, offsets and configs of share groups.
- `commits`: the offsets of groups.
- `transactions`: producer ids and transactions.
- `access`: ACLs and SCRAM credentials.
- `inspection`: describes the cluster, pages of partitions, producers and log directories.
- `reassignments`, `quotas`: change replicas and client quotas.
- `cluster`: the other admin calls.
"""
