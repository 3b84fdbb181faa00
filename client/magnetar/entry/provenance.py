"""The original producer of a message that a broker has copied into a new batch.

The provenance column has one string per message:

    KIND ":" sequence id ":" publish time in ms ":" place ":" producer name

KIND is `S` for a delayed message. The place field then says where the message was stored while it
waited, as `LEDGER.ENTRY.INDEX`. KIND is `R` for a redriven message that only one subscription gets.
The place field then has that subscription's name, as UTF-8 in hexadecimal. KIND is `M` for any
other copy, and the place field is then empty.

Unknown kinds are read like `M`, so that older readers accept kinds that are added later.
"""

from typing import NamedTuple

from magnetar.errors import InvalidFrame

SCHEDULED = "S"
MOVED = "M"
ADDRESSED = "R"


class SchedulePlace(NamedTuple):
    """The storage position of a delayed message: its `ScheduledId` without the partition."""

    ledger_id: int
    entry_id: int
    batch_index: int


class Provenance(NamedTuple):
    """The producer, sequence id and publish time with which a message was first published."""

    producer_name: str
    sequence_id: int
    publish_time_ms: int
    scheduled: SchedulePlace | None = None


def encode_provenance(origin: Provenance, recipient: str = "") -> str:
    """Encode a value of the provenance column. Only the subscription `recipient` gets the copy."""
    name, sequence_id, time_ms, place = origin
    if recipient:
        return f"{ADDRESSED}:{sequence_id}:{time_ms}:{recipient.encode().hex()}:{name}"
    if place is None:
        return f"{MOVED}:{sequence_id}:{time_ms}::{name}"
    return f"{SCHEDULED}:{sequence_id}:{time_ms}:{place[0]}.{place[1]}.{place[2]}:{name}"


def parse_recipient(text: str) -> str:
    """Return the recipient in a value of the provenance column, or "". Raises InvalidFrame."""
    if not text.startswith(f"{ADDRESSED}:"):
        return ""
    try:
        return bytes.fromhex(text.split(":", 4)[3]).decode()
    except IndexError, ValueError:
        raise InvalidFrame(f"cannot parse the recipient of a redriven message: {text!r}") from None


def parse_provenance(text: str) -> Provenance:
    """Parse a value of the provenance column. Raises InvalidFrame if it is malformed."""
    parts = text.split(":", 4)
    try:
        kind, sequence_id, time_ms, place, name = parts
        scheduled = None
        if kind == SCHEDULED:
            ledger_id, entry_id, index = place.split(".")
            scheduled = SchedulePlace(int(ledger_id), int(entry_id), int(index))
        return Provenance(name, int(sequence_id), int(time_ms), scheduled)
    except ValueError:
        raise InvalidFrame(
            f"cannot parse the message's provenance (its original producer): {text!r}"
        ) from None
