"""Moves topics between live brokers.

- `balancer`: connects the other modules.
- `peer`: the calls that brokers make to each other.
- `hand_off`: the old owner's side of a move.
- `arrivals`: the new owner's side of a move.
- `load`: measures the load of topics and brokers.
- `decision`: chooses the moves that even out the load.
- `leader`: collects the loads, and starts those moves.
- `eviction`: empties a draining broker, and enforces placement policies.
"""
