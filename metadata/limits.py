"""The settings of the metadata server."""

from dataclasses import dataclass

from magnetar.setting import setting


@dataclass(frozen=True, slots=True)
class MetadataLimits:
    """The limits and timeouts that the metadata server applies to its clients."""

    min_session_timeout_ms: int = 200
    """Shortest session timeout; clients that ask for less get this."""
    max_session_timeout_ms: int = setting(
        120_000,
        200,
        3_600_000,
        "Longest session timeout; clients that ask for more get this.",
        section="Connections",
    )
    max_requests_in_flight: int = setting(
        1_024, 64, 1_000_000, "Requests in flight per connection; further ones are refused."
    )
    max_pending_bytes: int = 64 << 20
    """Bytes of replies that a client may leave unread before its connection is closed."""
    handshake_timeout_s: float = 10.0
    """Timeout for the first request on a new connection."""
