"""What the clients have seen of ids and offsets, across all restores (M19)."""

from dataclasses import dataclass, field


@dataclass
class Record:
    checks_offsets: bool
    """False if no server can notice the restores. Only ids are then unique."""
    restores: int = 0
    confirmed: int = 0
    expected: set[bytes] = field(default_factory=set)
    """The confirmed messages that were first sent after the last restore."""
    violations: list[str] = field(default_factory=list)
    _named: dict[str, bytes] = field(default_factory=dict)

    def restored(self) -> None:
        self.restores += 1
        self.expected.clear()

    def note_id(self, ledger_id: int, entry_id: int, index: int, value: bytes) -> None:
        self._note(f"id {ledger_id}:{entry_id}:{index}", value)

    def note_offset(self, offset: int, value: bytes) -> None:
        if self.checks_offsets:
            self._note(f"offset {offset}", value)

    def _note(self, name: str, value: bytes) -> None:
        if (known := self._named.setdefault(name, value)) != value:
            self.violations.append(f"M19 {name} names both {known!r} and {value!r}")
