"""Consumer groups, whose members divide partitions among themselves and commit offsets.

A group belongs to one of its namespace's internal topics. That topic's owner is the group's
coordinator, and its state ledger stores the members and commits.

- `api`: the types of requests and responses.
- `requests`: the operations of clients that find leaders, read by offset and form groups.
- `group`: the rules of a classic group, whose leader assigns the partitions.
- `assigned_group`: the rules of a group whose coordinator assigns them.
- `assignors`: how the coordinator does that.
- `coordinator`: runs the groups of one topic, and stores their state.
- `store`: the groups and commits that such a topic's records add up to.
- `offset_mirror`: copies commits to the owners of their partitions.
- `offsets_topic`: publishes commits to `__consumer_offsets`.
"""
