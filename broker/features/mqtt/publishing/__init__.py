"""Stores what MQTT's clients publish.

- `publishes`: accepts or refuses messages, and knows the packet ids of those with QoS 2.
- `reserved_topics`: the MQTT topics to which no client may publish.
- `intake`: writes the messages to the log in batches.
"""
