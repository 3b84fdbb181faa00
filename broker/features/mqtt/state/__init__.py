"""A topic's MQTT sessions, in memory and in the state ledger.

- `records`: the changes, and the records that carry them.
- `journal`: writes changes, and holds back what depends on them.
- `store`, `session`: the result of the changes.
- `history`: what has lately happened to a client id.
- `skipped`: the times offline of a session that lags.
- `topic_tree`: matches MQTT topics with filters.
"""
