"""Consumer groups, whose members divide partitions among themselves and commit offsets.

A group belongs to one of its namespace's internal topics. That topic's owner is the group's
coordinator, and its state ledger stores the members and commits. `broker.features.groups.api` has
the types.

- `group`: the rules of a classic group, whose leader assigns the partitions.
- `assigned_group`: the rules of a group whose coordinator assigns them.
- `assignors`: how the coordinator does that.
- `coordinator`: runs the groups of one topic, and stores their state.
"""
