"""Streams from any broker to the owner of a topic.

- `link`: finds an owner, and keeps a stream to it.
- `session`: the owner's end of a link. `link_pb2` has its frames.
- `deliveries`: the entries for a consumer, which a broker passes to itself without encoding them.
- `server`: names the owner for a link, and passes incoming links to the features that registered.
"""
