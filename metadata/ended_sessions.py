"""The console's sessions from which their users have signed out, with one record per role."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from metadata.declarations import UnknownFields
from metadata.records import RecordCodec


@dataclass(frozen=True, slots=True)
class EndedSessionsRecord:
    """Times are in seconds since 1970. `sessions` maps the id of each session to its start."""

    sessions: Mapping[str, int] = field(default_factory=dict)
    all_until_s: int = 0
    """All sessions that started at this time or earlier have ended too."""
    unknown: UnknownFields = field(default_factory=dict)


_ENDED_SESSIONS: Final = RecordCodec("ended sessions", EndedSessionsRecord)
encode_ended_sessions: Final = _ENDED_SESSIONS.encode
decode_ended_sessions: Final = _ENDED_SESSIONS.decode
