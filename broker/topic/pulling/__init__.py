"""Serves pull consumers, which fetch messages call by call instead of keeping a stream open.

Fetched messages are *leased*: they are redelivered unless the consumer acknowledges them in time. A
subscription treats a pull consumer like any other consumer.

- `pull_sessions`: manages a topic's pull consumers, and expires their leases.
- `pull_session`: one pull consumer and its leases.
- `own_filter`: applies a group member's filter while other members have other filters.
- `pull_trim`: trims a response to the requested size.
"""
