"""Moves topics between live brokers.

`hand_off` is the old owner's side of a move and `arrivals` the new owner's; they talk through
`peer`. Two things start moves: the `leader`, which evens out the `load` as `decision` says, and
`eviction`, which empties a draining broker and enforces placement policies. Start at `balancer`.
"""
