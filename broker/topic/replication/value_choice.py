"""Decides what a cluster does with a value that a peer offers (G11, G12). It does no I/O."""

from enum import Enum, auto
from typing import NamedTuple

from broker.topic.replication.value_table import CompactedKind, Value


class Choice(Enum):
    SAME = auto()
    """The clusters agree, or retention has deleted the value here."""
    KEEP = auto()
    """This cluster's value is newer."""
    TAKE = auto()
    DELETED = auto()
    """This cluster had the value, and has removed the tombstone that deleted it."""
    REFUSE = auto()
    """This cluster had the value, and may have removed it on purpose."""


class ValueHistory(NamedTuple):
    """What is known of the past of an offered value, and of this cluster's value for its key."""

    had_offered: bool
    """Whether this cluster once stored the offered message."""
    peer_had_own: bool = False
    """Whether the peer once stored the message that this cluster has for the key."""
    was_kept: bool = False
    """Whether this cluster certainly had the key, and compaction has kept all keys since."""
    was_compared: bool = False
    """Whether an earlier comparison would have brought the value, had it been missing."""
    may_expire: bool = False
    """Whether retention deletes compacted values here."""
    had_delayed: bool = False
    """Whether one value was delayed, and the cluster with the other one has stored it too."""


def choose(offered: Value, own: Value | None, history: ValueHistory, *, is_resized: bool) -> Choice:
    """Return the fate of an offered value. `own` is the latest message here with the same key."""
    is_tombstone = offered.kind & CompactedKind.TOMBSTONE
    if own is not None:
        if own.digest == offered.digest or (is_tombstone and own.kind & CompactedKind.TOMBSTONE):
            return Choice.SAME
        return Choice.TAKE if _is_newer(offered, own, history) else Choice.KEEP
    if is_tombstone:  # after a resize, it may delete a value in another partition
        is_known = history.was_kept or history.was_compared
        return Choice.TAKE if is_resized and not is_known else Choice.SAME
    if history.was_kept:
        return Choice.DELETED
    if history.may_expire and (history.had_offered or history.was_compared):
        return Choice.SAME
    return Choice.REFUSE if history.was_compared else Choice.TAKE


def _is_newer(offered: Value, own: Value, history: ValueHistory) -> bool:
    """Order two values of a key, so that both clusters come to the same result."""
    if history.had_delayed:
        if history.had_offered != history.peer_had_own:
            return history.peer_had_own
        return _rank(offered) > _rank(own)
    if offered.origin == own.origin:
        if offered.ledger_id and own.ledger_id and offered.ledger_id != own.ledger_id:
            return offered.ledger_id > own.ledger_id
        if offered.number != own.number:
            return offered.number > own.number
        return bool(
            offered.kind & CompactedKind.TOMBSTONE
        )  # it takes the id of the value that it deletes
    if history.had_offered != history.peer_had_own:  # only one cluster has seen both
        return history.peer_had_own
    return (offered.publish_time_ms, offered.origin) > (own.publish_time_ms, own.origin)


def _rank(value: Value) -> tuple[bool, bool, int, str]:
    """Return the sort key for values that two clusters have stored in opposite orders.

    A message that was stored late follows others only because it was held up. If both were late,
    the ordinary one waited for a link since before the delayed one was due.
    """
    is_late, is_delayed = (
        bool(value.kind & CompactedKind.LATE),
        bool(value.kind & CompactedKind.DELAYED),
    )
    return not is_late, is_delayed == is_late, value.publish_time_ms, value.origin
