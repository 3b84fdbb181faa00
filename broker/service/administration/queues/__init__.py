"""Administers exchanges, queues and bindings.

- `exchanges`: changes them, through `broker.features.queues.requests`
- `view`: the figures of queues and their consumers, from all brokers
- `lists`, `local`: lists of queues and unroutable messages, and each broker's part
- `topologies`: reads exchanges, queues and bindings without loading a topic
"""
