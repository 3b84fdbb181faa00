"""Streams from any broker to the owner of a topic.

- `link`: finds an owner, and keeps a stream to it.
- `session`: the owner's end of a link. `link_pb2` has its frames.
- `unencoded`: the responses that a broker passes to itself without encoding them.
- `deliveries`: such a response, with the entries for a consumer.
- `server`: names the owner for a link, and passes incoming links to the features that registered.
"""
