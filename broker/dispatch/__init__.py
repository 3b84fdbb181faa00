"""How messages are spread over the consumers of a subscription.

Guards that a message is out at one consumer at a time, and that nothing which may go stays behind.
`dispatcher` drives it: start there, then read `mode` (what decides how messages are spread) and
`plain_turn` and `ordered_turn`, the two ways of a turn over one `sender`. What they use: the
consumers (`consumer_session`) and whom to serve (`choice`, `ring`, `failover`), what is out
(`in_flight`) and what becomes of it (`returns`), what is to go out again (`waiting`, `bodies`),
what
has waited too long (`expiry`), and what keeps the messages of a key in order (`key_order`, on top
of `key_phase` and `sticky_slots`). `key_order`, `ring` and `failover` do no I/O and know nothing
of the log.
"""
