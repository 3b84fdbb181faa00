"""Distributes a subscription's messages to its consumers.

A message is in flight to at most one consumer, and every deliverable message is delivered. A *mask*
is a bitmap that selects messages of one log entry. A consumer's *capacity* is the number of
messages that it may be sent now.

- `dispatcher`: runs delivery in turns of limited size.
- `mode`: the delivery rules that follow from the subscription's type.
- `consumer_session`: the broker's side of one consumer.
- `plain_turn`, `ordered_turn`: one turn without and with key ordering.
- `sender`: sends messages within permits and limits.
- `picker`: picks the next consumer, using `ring` or `failover`.
- `in_flight`: tracks delivered, unacknowledged messages.
- `outcomes`: handles acknowledgement, redelivery and dead-lettering.
- `waiting`: tracks messages that cannot be delivered yet.
- `entry_cache`: caches the entries of waiting messages.
- `key_order`: keeps each key in order, using `key_phase` and `sticky_slots`.
- `expiry`: applies the time to live.
- `throttle`: applies the dispatch rates.
- `dead_letter_port`: the interface to the dead-letter topic.
- `subscription_stats`: statistics, and the reasons why delivery is blocked.
- `masks`: helper functions for masks.
"""
