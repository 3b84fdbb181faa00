"""Handlers for the protocols of other systems. Each is imported only if its port is given.

A handler is a codec without I/O, and sessions that translate to `broker.broker`. Handlers do not
import each other.

- `pulsar`: Pulsar's binary protocol.
"""
