"""Finds and sends the messages of each MQTT session.

- `routing`, `matching`: match the log's messages with the subscriptions.
- `deferring`: holds back the messages of open transactions.
- `delivery`: sends queued messages, and handles their acknowledgements.
- `owed`: names the messages that retention must keep for the sessions.
"""
