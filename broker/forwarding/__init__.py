"""Publishes dead letters and redriven messages to topics that any broker may own.

A copy is published like a client's message, with lookup, resends and deduplication. It is durable
before the original is acknowledged.

Modules, in reading order:

- `forward_queue`: forwards one subscription's messages to one topic, exactly once
- `batch`: the pending messages of a queue, and its next batch
- `copies`: copies messages and encodes them as a new batch
- `partitions`: routes messages to the partitions of the target
- `topic_queues`: all forward queues of one topic
- `dead_letters`: sends failed messages to the dead-letter topic
- `redrive`: moves dead letters back to their topics
- `port`: the interface for publishing to other topics
- `sdk_forwarder`: implements that interface with the SDK
- `byte_budget`: limits the memory that all queues use for batches
"""
