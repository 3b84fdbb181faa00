"""Delayed messages.

- `routed`: the operations, which send each call to the topic's owner
- `local`: runs a call on a topic that this broker owns
"""
