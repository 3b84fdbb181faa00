"""Streams from any broker to the owner of a topic.

- `link`: finds an owner, and keeps a stream to it.
- `session`: the owner's end of a link. `link_pb2` has its frames.
- `server`: opens the topic for another broker's link.
"""
