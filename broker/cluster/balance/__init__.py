"""Moves topics between live brokers, and decides when a topic needs other partitions.

- `balancer`: sets up load balancing, and serves requests from brokers and operators.
- `peer`: the calls that brokers make to each other.
- `hand_off`: the old owner's side of a move.
- `arrivals`: the new owner's side of a move.
- `load`: measures the load of topics and brokers.
- `decision`: chooses the moves that even out the load.
- `hot_keys`: estimates the share of a partition's most frequent key.
- `resize_decision`: chooses the topics that grow or shrink.
- `leader`: on one elected broker, collects the loads and starts the moves and resizes.
- `eviction`: moves topics off a broker that is draining or is not allowed to serve them.
"""
