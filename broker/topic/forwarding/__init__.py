"""Copies messages to other topics, for dead-lettering and redrive.

A *redrive* moves dead letters back to their original topics. A copy is published like a client's
message, so any broker may own the target topic. The original is acknowledged once the copy is
durable.

Modules, in reading order:

- `forward_queue`: moves one subscription's messages to one target topic, exactly once.
- `batch`: the messages that wait to be copied, and the next batch of copies.
- `copies`: copies messages by column, and encodes them as a new batch.
- `partitions`: routes messages to the partitions of the target topic.
- `topic_queues`: holds the `ForwardQueue` objects of one source topic.
- `dead_letters`: sends failed messages to the dead-letter topic.
- `redrive`: runs a redrive.
- `port`: the `Forwarder` interface, which publishes to other topics.
- `sdk_forwarder`: implements `Forwarder` with the client SDK.
"""
