"""What the clients have seen of each half message, and the rules that this must follow."""

from broker.api.half_messages import HalfMessageDecision
from broker.topic.schedule.interface import ScheduleResult
from magnetar.scheduled_id import ScheduledId


class Record:
    def __init__(self) -> None:
        self.sent = self.confirmed = 0
        self.ids: dict[int, ScheduledId] = {}
        self.ordinals: dict[int, int] = {}
        self.violations: list[str] = []
        self._requested: set[tuple[int, HalfMessageDecision]] = set()
        self._outcomes: dict[int, HalfMessageDecision] = {}

    def requested(self, number: int, decision: HalfMessageDecision) -> None:
        self._requested.add((number, decision))

    def responded(self, number: int, result: ScheduleResult) -> None:
        if result is not ScheduleResult.UNKNOWN:
            is_cancelled = result is ScheduleResult.CANCELLED
            self._decided(
                number, HalfMessageDecision.ROLLBACK if is_cancelled else HalfMessageDecision.COMMIT
            )

    def delivered(self, number: int, ordinal: int) -> None:
        self._decided(number, HalfMessageDecision.COMMIT)
        if self.ordinals.setdefault(number, ordinal) != ordinal:
            self.violations.append(f"H2 half message {number} is in the log twice")

    def _decided(self, number: int, outcome: HalfMessageDecision) -> None:
        if (number, outcome) not in self._requested:
            self.violations.append(
                f"H1 half message {number} had a {outcome} that nobody requested"
            )
        if self._outcomes.setdefault(number, outcome) is not outcome:
            self.violations.append(f"H2 half message {number} was committed and rolled back")

    def lost(self) -> list[int]:
        """Return the confirmed messages that were neither delivered nor possibly rolled back."""
        return [
            number
            for number in range(self.confirmed)
            if number not in self.ordinals
            and (
                self._outcomes.get(number) is HalfMessageDecision.COMMIT
                or (number, HalfMessageDecision.ROLLBACK) not in self._requested
            )
        ]
