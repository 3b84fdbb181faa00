"""Moves a subscription, and describes what that does to its backlog."""

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple, override

from magnetar.admin.bounds import up_to
from magnetar.cli.admin.discards import Count, backlog_of, is_unreachable, upper_bound
from magnetar.cli.connected import now_ms
from magnetar.cli.printing import counted
from magnetar.enums import InitialPosition
from magnetar.errors import InvalidArgument, MagnetarError

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin
    from magnetar.admin.topic_values import Where

_RETENTION: Final = "the policy retention_minutes keeps consumed ones for a replay"


class SeekEffect(NamedTuple):
    """The messages that a seek discards and repeats. The latter is None if counting failed."""

    discarded: Count
    repeated: Count | None

    @override
    def __str__(self) -> str:
        if self.repeated is None:
            return f"discards {self.discarded}"
        repeated = f"{self.repeated.qualifier} {self.repeated.messages}".lstrip()
        return f"discards {self.discarded} and repeats {repeated}"


@dataclass(frozen=True, slots=True)
class Seek:
    """A seek that has not been made yet."""

    admin: Admin
    topic: str
    subscription: str
    place: Where
    member: str

    @property
    def is_to_end(self) -> bool:
        is_future = isinstance(self.place, int) and self.place > now_ms()
        return is_future or self.place is InitialPosition.Latest

    def preview(self, *, no_discard: bool) -> SeekEffect:
        """Count the effect. With `no_discard`, raise an error unless it discards nothing."""
        try:
            found = self.admin.subscriptions.preview_discard(
                self.topic, self.subscription, seek_to=self.place, member=self.member or None
            )
            counts = found.skipped_messages, found.repeated_messages
            effect = SeekEffect(*(Count(one, up_to(found, one).strip()) for one in counts))
        except MagnetarError as error:
            if no_discard or is_unreachable(error):
                raise
            effect = SeekEffect(upper_bound(self._most_discarded), None)
        if no_discard:
            self._refuse_to_discard(effect)
        return effect

    def _most_discarded(self) -> int:
        stats = self.admin.subscriptions.stats(
            self.topic, self.subscription, member=self.member or None
        )
        return 0 if self.place is InitialPosition.Earliest else backlog_of(stats)

    def _refuse_to_discard(self, effect: SeekEffect) -> None:
        if effect.discarded.messages:
            raise InvalidArgument(
                f"--no-discard refuses this seek: it discards {effect.discarded} of the backlog;"
                " seek to an earlier position, or let the consumers catch up first"
            )
        if self.is_to_end:
            raise InvalidArgument(
                "--no-discard refuses this seek: it discards the messages that arrive meanwhile;"
                " seek to a position in the past"
            )

    def make(self, effect: SeekEffect) -> list[str]:
        """Seek, and return sentences about the effect. Only a failure of the seek is raised."""
        subscriptions, topic, name = self.admin.subscriptions, self.topic, self.subscription
        before = None
        with suppress(MagnetarError):
            before = subscriptions.stats(topic, name, member=self.member or None).backlog_messages
        subscriptions.seek(topic, name, self.place, member=self.member or None)
        sentences = [f"this {effect}"]
        if before is None:
            return sentences
        with suppress(MagnetarError):
            stats = subscriptions.stats(topic, name, member=self.member or None)
            after = stats.backlog_messages
            sentences.append(_backlog_change(before, after, effect, bool(stats.consumers)))
            stored = self.admin.topics.stats(topic).messages
            if not stored:
                sentences.append(f"the topic stores no messages; {_RETENTION}")
            elif stored == after:
                sentences.append("these are all messages that the topic still stores")
                if effect.repeated == Count(0):
                    sentences.append(_RETENTION)
        return sentences


def _backlog_change(before: int, after: int, effect: SeekEffect, is_consumed: bool) -> str:
    backlog = f"its backlog went from {before} to {counted(after, 'message')}"
    if is_consumed:
        return f"{backlog}, not counting what its consumers have acknowledged since"
    if before == after:
        return f"its backlog stays at {counted(after, 'message')}"
    if effect.discarded.messages and effect.repeated and effect.repeated.messages:
        return backlog  # the difference is neither number
    words = "up to " * any(one and one.qualifier for one in effect)
    if after > before:
        return f"{backlog}, so {words}{after - before} will be delivered again"
    return f"{backlog}, so it skips {words}{before - after}"
