"""Publishes dead letters and redriven messages to topics that any broker may own.

A copy travels like a client's message, with lookup, resends and deduplication, and is durable
before the original is acknowledged. Start reading at `lane`. The rest of the broker depends only on
`port`; `sdk_forwarder` implements it with the SDK, and only the node imports that.
"""
