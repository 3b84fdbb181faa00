"""Serves pull consumers, which fetch messages call by call instead of keeping a stream open.

Fetched messages are leased to the consumer for a limited time. To its subscription, each pull
session is an ordinary consumer.

- `pull_sessions`: a topic's pull consumers, their limits and the expiry of leases.
- `pull_session`: one pull consumer and its leases.
- `pull_trim`: trims a response to the requested size.
"""
