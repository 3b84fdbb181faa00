"""The console's sessions from which their users have signed out, with one record per role."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from metadata.records import Json, RecordReader, encode_record


@dataclass(frozen=True, slots=True)
class EndedSessionsRecord:
    """Times are in seconds since 1970. `sessions` maps the id of each session to its start."""

    sessions: Mapping[str, int] = field(default_factory=dict)
    all_until_s: int = 0
    """All sessions that started at this time or earlier have ended too."""
    unknown: Mapping[str, Json] = field(default_factory=dict)


def encode_ended_sessions(record: EndedSessionsRecord) -> bytes:
    return encode_record(
        {"sessions": dict(record.sessions), "all_until_s": record.all_until_s}, record.unknown
    )


def decode_ended_sessions(value: bytes) -> EndedSessionsRecord:
    """Raises InvalidFrame if the record is malformed, and NotSupported if its format is newer."""
    reader = RecordReader("ended sessions", value)
    sessions = reader.mapping("sessions")
    if not all(isinstance(started_s, int) for started_s in sessions.values()):
        raise reader.malformed("sessions")
    return EndedSessionsRecord(sessions, reader.number("all_until_s"), reader.rest())
