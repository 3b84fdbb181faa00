"""Distributes a subscription's messages to its consumers.

A message is *in flight* from its delivery until it is acknowledged or needs redelivery. It is in
flight to at most one consumer, and every deliverable message is delivered. A *mask* is a bitmap
that selects messages of one log entry. A consumer's *capacity* is the number of messages that it
may be sent now.

- `dispatcher`: runs delivery in *turns*, yielding to the event loop between them.
- `mode`: the delivery rules that follow from the subscription's type.
- `consumer_session`: the broker's side of one consumer.
- `consumed_log`: the whole or compacted log that the consumers read.
- `plain_turn`: runs a turn for a subscription without key ordering.
- `ordered_turn`: runs a turn for a subscription with key ordering.
- `sender`: sends messages to a consumer, up to its capacity.
- `whole_entries`: sends consecutive new entries to a consumer together.
- `picker`: picks the consumer for the next message.
- `shares`: divides an entry among consumers.
- `chunk_router`: sends all chunks of a message to one consumer.
- `chunk_tracker`: drops repeated chunks, and keeps those of unfinished messages.
- `ring`: the round-robin order of consumers.
- `failover`: chooses the active consumer of a failover subscription.
- `in_flight`: tracks the messages in flight.
- `outcomes`: handles acknowledgement, redelivery and dead-lettering.
- `waiting`: tracks messages that cannot be delivered yet.
- `entry_cache`: caches the log entries of waiting messages.
- `partly_sent`: evicts partly sent entries, and reads them again.
- `key_order`, `key_phase`: keep messages with the same key in order.
- `sticky_slots`: assigns keys to consumers by hash.
- `range_slots`: assigns keys to consumers that name their hash ranges.
- `expiry`: skips messages whose time to live has passed.
- `throttle`: enforces the dispatch rate limits.
- `guard`: pauses dispatch while another broker may be serving the topic.
- `dead_letter_port`: the interface for sending messages to the dead-letter topic.
- `subscription_stats`: statistics, and the reasons why delivery is blocked.
- `masks`: helper functions for masks.
"""
