"""The settings of the metadata server."""

from __future__ import annotations

from dataclasses import dataclass

from magnetar.setting import setting


@dataclass(frozen=True, slots=True)
class MetadataLimits:
    """The limits and timeouts that the metadata server applies to its clients."""

    min_session_timeout_ms: int = setting(
        200,
        50,
        3_600_000,
        "Shortest session timeout; clients that ask for less get this.",
        section="Connections",
    )
    max_session_timeout_ms: int = setting(
        120_000,
        50,
        3_600_000,
        "Longest session timeout; clients that ask for more get this.",
        at_least="min_session_timeout_ms",
    )
    max_requests_in_flight: int = setting(
        1_024, 64, 1_000_000, "Requests in flight per connection; further ones are refused."
    )
    max_pending_bytes: int = setting(
        64 << 20,
        4 << 20,
        64 << 30,
        "Bytes of replies that a client may leave unread before its connection is closed.",
    )
    handshake_timeout_s: float = setting(
        10.0, 0.001, 600, "Timeout for the first request on a new connection."
    )
