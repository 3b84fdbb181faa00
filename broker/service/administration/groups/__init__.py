"""The administration of Kafka's consumer groups and share groups.

A group's members and offsets are at its coordinator, and its lag is at its partitions.

- `routed`: describes, resets and deletes one group, at its coordinator
- `shares`: the steps of those calls that change the subscriptions of a share group
- `listing`: lists the groups of the cluster, and adds members to the statistics of topics
- `local`: what each broker contributes to both
- `unloaded_lags`: the lags in partitions that are not loaded
- `values`: the calls between brokers, and their results
"""
