"""The acknowledgements that peers must not get yet, by subscription and target topic (G18)."""

from broker.topic.state.replication_records import AcknowledgementsWithheld
from broker.topic.state.transaction_state import Ranges


class Withheld:
    __slots__ = ("_by_name", "_local", "releases")

    def __init__(self) -> None:
        self._by_name: dict[str, dict[str, Ranges]] = {}
        self._local: set[tuple[str, str]] = set()
        self.releases = 0
        """A number that grows whenever acknowledgements are released."""

    def __bool__(self) -> bool:
        return bool(self._by_name)

    def __contains__(self, name: str) -> bool:
        return name in self._by_name

    def keys(self) -> list[tuple[str, str]]:
        """Return the pairs of subscription and target topic."""
        return [(name, target) for name, targets in self._by_name.items() for target in targets]

    def apply(self, record: AcknowledgementsWithheld) -> None:
        targets = self._by_name.setdefault(record.name, {})
        ordinals = targets.setdefault(record.target, Ranges())
        for first, end in record.ranges:
            (ordinals.remove if record.is_released else ordinals.add)(first, end)
        self.releases += record.is_released
        if not ordinals:
            del targets[record.target]
            self._local.discard((record.name, record.target))
        if not targets:
            del self._by_name[record.name]

    def forget(self, name: str) -> None:
        for target in self._by_name.pop(name, ()):
            self._local.discard((name, target))

    def between(self, name: str, first: int, end: int) -> Ranges:
        """Return a subscription's withheld ordinals within a range."""
        found = Ranges()
        for ordinals in self._by_name.get(name, {}).values():
            for low, high in ordinals.between(first, end):
                found.add(low, high)
        return found

    def note_local(self, name: str, target: str, *, is_local: bool) -> None:
        """Note whether the target is not replicated, so that waiting does not end the hold."""
        if is_local and target in self._by_name.get(name, ()):
            self._local.add((name, target))
        else:
            self._local.discard((name, target))

    def local_targets(self, name: str) -> dict[str, int]:
        """Return the number of a subscription's messages in each target that is not replicated."""
        return {
            target: ordinals.count(0, ordinals.end)
            for target, ordinals in self._by_name.get(name, {}).items()
            if (name, target) in self._local
        }

    def is_waiting(self, name: str) -> bool:
        """Return whether a subscription has acknowledgements whose copies are on their way."""
        return any((name, target) not in self._local for target in self._by_name.get(name, ()))

    def records(self, name: str, target: str) -> list[AcknowledgementsWithheld]:
        ordinals = self._by_name.get(name, {}).get(target, Ranges())
        return [AcknowledgementsWithheld(name, target, part) for part in ordinals.in_parts()]

    def snapshot(self) -> list[AcknowledgementsWithheld]:
        return [record for key in self.keys() for record in self.records(*key)]
