"""gRPC options of clients and servers, which must be compatible with each other."""

from typing import Final

from magnetar.errors import InvalidArgument
from magnetar.identity import MAX_TOKEN_CHARACTERS

MAX_FRAME_BYTES: Final = 64 << 20
MAX_METADATA_BYTES: Final = 4 * MAX_TOKEN_CHARACTERS
"""Brokers forward a token's roles as JSON, which can be larger than the token."""
KEEPALIVE_TIME_MS: Final = 3_000
PING_TIMEOUT_MS: Final = 10_000
"""How long to wait for the reply to an HTTP/2 ping before closing the connection.

This is the timeout that detects a frozen peer, and gRPC's default of one minute is too slow for
that. A very short value would close busy connections, because a ping waits behind the data that is
already queued.

It is also the value of `grpc.keepalive_timeout_ms`, which gRPC sets as the socket's
TCP_USER_TIMEOUT. With less, the kernel would end a connection in an outage that a ping outlasts.
"""
SERVER_KEEPALIVE_TIME_MS: Final = 10_000
SERVER_PING_TIMEOUT_MS: Final = 3 * PING_TIMEOUT_MS
"""The two add up to the time after which a broker closes the connection of a frozen client.

A client that does not pace its calls gives up on a full link first, after `PING_TIMEOUT_MS`.
"""

LOOKAHEAD_BYTES: Final = 4 << 20
"""How much gRPC receives for a call that is not being read."""
_UNREAD_FRAMES: Final = 16

MAX_UNACCEPTED_CALLS: Final = 100_000
MAX_UNACCEPTED_S: Final = 600
"""How many calls may wait for a busy event loop, and for how long. gRPC cancels the others.

By default, it begins to cancel calls when 1,000 wait, or after 30 s.
"""

ChannelOptions = tuple[tuple[str, int | str], ...]

_COMMON: Final[ChannelOptions] = (
    ("grpc.max_receive_message_length", MAX_FRAME_BYTES),
    ("grpc.max_send_message_length", MAX_FRAME_BYTES),
    ("grpc.http2.max_frame_size", 1 << 20),
    ("grpc.http2.lookahead_bytes", LOOKAHEAD_BYTES),
    ("grpc.http2.max_pings_without_data", 0),
    # Ping without active calls too, because firewalls drop idle connections.
    ("grpc.keepalive_permit_without_calls", 1),
)

CLIENT_OPTIONS: Final[ChannelOptions] = (
    *_COMMON,
    ("grpc.keepalive_time_ms", KEEPALIVE_TIME_MS),
    ("grpc.keepalive_timeout_ms", PING_TIMEOUT_MS),
    ("grpc.http2.ping_timeout_ms", PING_TIMEOUT_MS),
    # The SDK has its own back-off and makes a new channel for each attempt.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_retries", 0),
    # `http_proxy` is meant for the web. Connections inside a cluster would fail or hang there.
    ("grpc.enable_http_proxy", 0),
)


def received_bytes(frame_bytes: int) -> int:
    """Estimate what a call holds while a frame of this size waits. gRPC does not report it."""
    return frame_bytes + min(_UNREAD_FRAMES * frame_bytes, LOOKAHEAD_BYTES)


def through_proxy(proxy: str) -> ChannelOptions:
    """Return the gRPC channel options for connecting through an HTTP CONNECT proxy.

    `proxy` is `http://host:port` or `host:port`. Raises InvalidArgument for another scheme.
    """
    scheme, separator, rest = proxy.rpartition("://")
    if separator and scheme != "http":
        raise InvalidArgument(f"invalid proxy URL {proxy!r}; write http://host:port")
    return (
        *(one for one in CLIENT_OPTIONS if one[0] != "grpc.enable_http_proxy"),
        ("grpc.http_proxy", f"http://{rest}"),
    )


SERVER_OPTIONS: Final[ChannelOptions] = (
    *_COMMON,
    ("grpc.so_reuseport", 0),
    ("grpc.server.max_pending_requests", MAX_UNACCEPTED_CALLS),
    ("grpc.server.max_pending_requests_hard_limit", MAX_UNACCEPTED_CALLS),
    ("grpc.server_max_unrequested_time_in_server", MAX_UNACCEPTED_S),
    ("grpc.max_metadata_size", MAX_METADATA_BYTES),
    ("grpc.absolute_max_metadata_size", MAX_METADATA_BYTES + 1),
    # Clients ping to detect a silent broker, more often than gRPC allows by default.
    ("grpc.http2.min_ping_interval_without_data_ms", KEEPALIVE_TIME_MS // 3),
    ("grpc.http2.max_ping_strikes", 0),
    ("grpc.keepalive_time_ms", SERVER_KEEPALIVE_TIME_MS),
    ("grpc.keepalive_timeout_ms", SERVER_PING_TIMEOUT_MS),
    ("grpc.http2.ping_timeout_ms", SERVER_PING_TIMEOUT_MS),
)
