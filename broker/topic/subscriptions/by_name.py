"""The subscriptions of a topic by name, with an index of their broadcast groups."""

from typing import override

from broker.topic.state.subscription_name import group_of, member_of


class Subscriptions[T](dict[str, T]):
    """A dictionary of subscriptions by name, with an index of broadcast groups.

    Change it only by assignment, `del` and `pop`, which maintain the index.
    """

    def __init__(self) -> None:
        super().__init__()
        self._groups: dict[str, dict[str, None]] = {}

    def members_of(self, group: str) -> list[str]:
        """Return the sorted subscription names of a group's members, or [] for an unknown group."""
        return sorted(self._groups.get(group, ()))

    def shown(self, name: str) -> bool:
        """Return whether clients see a subscription or a broadcast group with this name."""
        return name in self._groups or (name in self and not member_of(name))

    @override
    def __setitem__(self, name: str, subscription: T) -> None:
        super().__setitem__(name, subscription)
        if member_of(name):
            self._groups.setdefault(group_of(name), {})[name] = None

    @override
    def __delitem__(self, name: str) -> None:
        super().__delitem__(name)
        if member_of(name):
            group = group_of(name)
            members = self._groups[group]
            del members[name]
            if not members:
                del self._groups[group]

    @override
    def pop(self, name: str, default: T | None = None) -> T | None:  # type: ignore[override]
        found = self.get(name, default)
        if name in self:
            del self[name]
        return found
