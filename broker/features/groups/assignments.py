"""Collects the partitions that members were given, until it is known whether they have a commit.

A partition learns of a group from its commits. `offset_mirror` tells it about a group that reads it
without one, so that a member that is stuck at its first record has a lag.
"""

from typing import NamedTuple

from broker.features.groups.api import CONSUMER, AssignedMember, MemberInfo, client_of
from broker.features.groups.records import GroupConverted, GroupRecord, GroupStored, MemberStored
from broker.features.groups.views import assignment_of


class Assignment(NamedTuple):
    group: str
    topic: str
    """The topic's name in the namespace. A group's leader may assign any text."""
    partition: int
    client: str


class Assignments:
    """The assignments of one coordinator that no partition was told about yet."""

    def __init__(self) -> None:
        self._by_group: dict[str, dict[tuple[str, int], str]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_group)

    def note(self, record: GroupRecord) -> None:
        members: tuple[MemberInfo | AssignedMember, ...]
        match record:
            case GroupStored() if record.protocol_type == CONSUMER:
                members = record.members
            case GroupConverted():
                members = record.members
            case MemberStored():
                members = (record.member,)
            case _:
                return
        for member in members:
            client = client_of(member.host, member.client_id)
            for topic, indexes in assignment_of(member).items():
                for index in indexes:
                    self._by_group.setdefault(record.group, {})[topic, index] = client

    def all(self) -> list[Assignment]:
        return [
            Assignment(group, *partition, client)
            for group, clients in self._by_group.items()
            for partition, client in clients.items()
        ]

    def settle(self, one: Assignment) -> None:
        clients = self._by_group.get(one.group, {})
        clients.pop((one.topic, one.partition), None)
        if not clients:
            self.forget(one.group)

    def forget(self, group: str) -> None:
        self._by_group.pop(group, None)
