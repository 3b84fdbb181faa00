"""The state record with the position from which MQTT messages have yet to reach their queues."""

from dataclasses import dataclass
from typing import Final

from broker.topic.state.record_fields import FieldReader, Writer
from broker.topic.state.record_format import FeatureRecord, RecordFormat

KIND: Final = 120


@dataclass(frozen=True, slots=True)
class Forwarded(FeatureRecord):
    """The queues have all messages before this ordinal. None means that nothing is forwarded."""

    ordinal: int | None


def _write(record: Forwarded) -> Writer:
    return Writer(KIND).values(0 if record.ordinal is None else record.ordinal + 1)


def _read(data: FieldReader) -> Forwarded:
    return Forwarded(number - 1 if (number := data.number()) else None)


FORMAT: Final = RecordFormat(Forwarded, _write, {KIND: _read})
