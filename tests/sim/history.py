"""The history of the clients' operations in virtual time, which the checkers read."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, order=True)
class Place:
    """The position of an entry in a log."""

    ledger_id: int
    entry_id: int


@dataclass(slots=True)
class Appended:
    """A published message. Its receipt sets `place`, unless the message is delayed."""

    producer: str
    sequence_id: int
    sent_s: float
    acked_s: float = -1.0
    place: Place | None = None
    failed: bool = False
    delayed: bool = False


@dataclass(slots=True)
class History:
    """The publishes, reads and acknowledgements on one topic."""

    messages: dict[tuple[str, int], Appended] = field(default_factory=dict)
    acked_places: set[Place] = field(default_factory=set)
    acks: list[Appended] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    consumed_durably: dict[tuple[str, int], float] = field(default_factory=dict)
    acknowledgements_sent: set[tuple[str, int]] = field(default_factory=set)
    seen_messages: set[tuple[str, int]] = field(default_factory=set)
    read_places: dict[Place, str] = field(default_factory=dict)
    in_flight: dict[str, int] = field(default_factory=dict)
    kept: set[Place] = field(default_factory=set)
    """The acknowledged entries in ledgers that the restored metadata lack."""

    def sent(self, producer: str, sequence_id: int, now_s: float, delayed: bool = False) -> None:
        key = (producer, sequence_id)
        if key not in self.messages:
            self.messages[key] = Appended(producer, sequence_id, now_s, delayed=delayed)
            self.in_flight[producer] = self.in_flight.get(producer, 0) + 1

    def acked(self, producer: str, sequence_id: int, place: Place | None, now_s: float) -> None:
        """Record a receipt. The receipt of a recognised resend may lack the position."""
        message = self.messages.get((producer, sequence_id))
        if message is None:
            self.violations.append(f"receipt for {producer}/{sequence_id}, which was never sent")
            return
        if message.acked_s >= 0:
            if place is not None and message.place not in (None, place):
                self.violations.append(
                    f"I3 {producer}/{sequence_id} acknowledged at {message.place} and {place}"
                )
            return
        self.in_flight[producer] -= 1
        message.acked_s = now_s
        message.place = place
        if place is not None:
            self.acked_places.add(place)
        self.acks.append(message)

    def forget(self, ledgers: set[int]) -> None:
        """Expect the ledgers that restored metadata lack only on the disks, no longer in the log.

        A message that failed when its ledger was closed may now appear in that ledger.
        """
        self.kept |= {place for place in self.acked_places if place.ledger_id in ledgers}
        self.acked_places -= self.kept
        self.acks = [one for one in self.acks if one.place not in self.kept]
        self.read_places = {
            place: who for place, who in self.read_places.items() if place.ledger_id not in ledgers
        }
        for message in self.messages.values():
            message.failed = False

    def unsettled(self, producer: str) -> int:
        """Return the number of the producer's messages that have no outcome yet."""
        return self.in_flight.get(producer, 0)

    def unknown(self, producer: str, sequence_id: int) -> None:
        """Record that a message may or may not be stored."""
        self.in_flight[producer] -= 1

    def failed(self, producer: str, sequence_id: int) -> None:
        """Record that a message definitely failed, so it must never be read."""
        self.in_flight[producer] -= 1
        self.messages[producer, sequence_id].failed = True
