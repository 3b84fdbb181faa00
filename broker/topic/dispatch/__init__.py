"""Distributes a subscription's messages to its consumers.

A message is *in flight* from its delivery until it is acknowledged or needs redelivery. It is in
flight to at most one consumer, and every deliverable message is delivered. A *mask* is a bitmap
that selects messages of one entry or run. A consumer's *capacity* is the number of messages that it
may be sent now. Dispatch works in *passes*, and a *turn* is one iteration of the event loop.

What other packages use:

- `dispatcher`: runs the passes, and is the only way to change the parts below.
- `view`: answers the questions about their state, and derives the statistics.
- `consumer_session`, `consumer`: one consumer as its handler sees it, and as dispatch does.
- `run_delivery`: several whole entries, which a handler encodes once for all subscriptions.
- `new_entries`: finds the entries that the topic offers to all followers of its log.
- `host`, `dead_letter_port`: what dispatch needs from its subscription.
- `mode`: the delivery rules that follow from the subscription's type.
- `failure`: the ways in which a message returns.
- `expiry`: skips messages whose time to live has passed.
- `consumed_log`: the whole or compacted log that the consumers read.
- `guard`: pauses dispatch while another broker may be serving the topic.
- `throttle`: enforces the dispatch rate limits.
- `subscription_stats`: statistics, and the reasons why delivery is blocked.

The state, without I/O:

- `outstanding`: alone moves messages between its queues, `in_flight` and `waiting`.
- `in_flight`: the messages in flight, in runs.
- `waiting`: the messages that cannot be delivered yet.
- `key_order`, `key_phase`: keep messages with the same key in order.
- `sticky_slots`, `range_slots`: assign keys to consumers by hash, or by the ranges that they name.

The work:

- `plain_pass`, `ordered_pass`: a pass without and with key ordering.
- `following`: sends new entries on a credit, without a pass.
- `next_run`: finds the new entries that need no decision of their own.
- `sender`: sends a run, or a part of one entry.
- `capacity`: applies permits and limits.
- `picker`, `failover`: pick the consumer for the next message.
- `shares`: divides an entry among consumers.
- `outcomes`: decides between redelivery, a delay and dead-lettering.
- `entry_cache`: caches the entries of waiting messages.
- `partly_sent`: evicts the entries of queued messages, and reads them again.
- `chunk_router`: sends all chunks of a message to one consumer.
- `chunk_tracker`: drops repeated chunks, and keeps those of unfinished messages.
- `masks`: helper functions for masks.
"""
