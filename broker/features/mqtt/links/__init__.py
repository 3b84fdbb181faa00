"""Carries the events of each broker's MQTT clients to the owner of their topic, and back.

- `link`: the end at the clients' broker.
- `linked_connection`: what that broker keeps, to resume a connection at the next owner.
- `link_acceptor`, `broker_link`: accept and serve a link at the owner.
"""
