"""A topic's retained MQTT messages, and how subscriptions read them (T8).

docs/adr/mqtt.md#retained-messages-are-sorted-on-the-bookies gives the reasons.

- `keys`: the sort order of MQTT topics, and a filter as a search in that order.
- `runs`: the format of a run, which is a ledger of messages in that order.
- `table`: the current message of each topic, from the recent changes and the runs.
- `storage`: writes, merges and reads the runs, and removes expired messages.
- `limit`: refuses messages above `mqtt.retained_bytes`.
- `positions`: how far a session has read. They are a part of its stored state.
- `reader`: chooses the retained message that a session is sent next.
- `browser`: lists them for operators.
"""
