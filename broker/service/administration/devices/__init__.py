"""Administers MQTT sessions and retained messages.

- `routed`: sends each call to the owner of the topic, or to all brokers
- `local`: serves it there, and reads the sessions of unloaded topics
"""
