"""Chooses the active member of a failover subscription."""

from collections.abc import Hashable


class Failover[C: Hashable]:
    """The consumers (members) of a failover subscription. One is active, and the rest stand by.

    On an unpartitioned topic, the active member stays active until it leaves, and then the oldest
    member takes over. On a partition, the members are sorted by name, and the member at index
    `partition % len(members)` is selected. This rule spreads the partitions over the members. If
    the selection changes, the previous member gets no more messages, but stays active until
    `switch()` is called. Only the members of the lowest priority level are candidates.
    """

    def __init__(self, partition: int = -1) -> None:
        self._partition = partition
        self._members: dict[C, tuple[int, str, int]] = {}
        self._joins = 0
        self.active: C | None = None
        self.successor: C | None = None
        """The member that becomes active once the current one has no messages in flight."""

    def __len__(self) -> int:
        return len(self._members)

    @property
    def served(self) -> C | None:
        """The member that may get new messages, or None while the active member is changing."""
        return self.active if self.successor is None else None

    def join(self, consumer: C, name: str, priority_level: int = 0) -> None:
        """Add a member. Members with the same name are ordered by when they joined."""
        self._joins += 1
        self._members[consumer] = (priority_level, name, self._joins)
        self._choose()

    def leave(self, consumer: C) -> None:
        """Remove a member.

        If it was active, the next member takes over at once. The caller must redeliver the removed
        member's unacknowledged messages.
        """
        self._members.pop(consumer, None)
        if self.active is consumer:
            self.active = self.successor = None
        self._choose()

    def replace(self, consumer: C, successor: C) -> None:
        """Replace a reconnected member's old session with its new session, `successor`.

        The member keeps its place in the order. An active member stays active.
        """
        self._members = {
            successor if one is consumer else one: known for one, known in self._members.items()
        }
        if self.active is consumer:
            self.active = successor
        if self.successor is consumer:
            self.successor = successor

    def switch(self) -> None:
        """Activate the successor. Call this once the active member has no messages in flight."""
        if self.successor is not None:
            self.active, self.successor = self.successor, None

    def _choose(self) -> None:
        wanted = self._wanted()
        if self.active is None:
            self.active, self.successor = wanted, None
        else:
            self.successor = None if wanted is self.active else wanted

    def _wanted(self) -> C | None:
        if not self._members:
            return None
        lowest = min(self._members.values())[0]
        candidates = [one for one, known in self._members.items() if known[0] == lowest]
        if self._partition < 0:
            return self.active if self.active in candidates else candidates[0]
        ordered = sorted(candidates, key=self._members.__getitem__)
        return ordered[self._partition % len(ordered)]
