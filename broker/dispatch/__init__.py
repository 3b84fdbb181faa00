"""Distributes a subscription's messages to its consumers.

A message is in flight to at most one consumer, and no deliverable message is left behind. Start at
`dispatcher`, which works in turns of limited size. The `mode` selects `plain_turn` or
`ordered_turn`, and both deliver through the `sender`.

`picker` picks the next `consumer_session`, with `ring` or `failover`. `in_flight` tracks
unacknowledged messages, and `outcomes` handles their outcome. `waiting` and `cache` hold messages
for later delivery. `expiry` applies the time to live, and `throttle` the dispatch rates.
`key_order` keeps each key in order, with `key_phase` and `sticky_slots`. `key_order`, `ring` and
`failover` do no I/O and do not depend on the log.
"""
