"""The broker: it owns topics, and serves clients and operators.

A broker makes three guarantees. It sends a receipt only for a batch that the ack quorum (Qa) of
bookies has stored. It never redelivers an acknowledged message, and never skips an unacknowledged
one. It never lets a client read a ledger of another topic.

Each of these may import only the ones below it:

- `node`: a complete broker process.
- `protocols`: one handler per port, which translates between the wire and `service`.
- `service`: the operations of clients and operators, independent of any protocol.
- `features`: consumer groups, transactions, queues and MQTT's sessions, which plug into topics.
- `cluster`: which topics exist, which broker owns each, and how brokers reach that owner.
- `topic`: one loaded topic, with its log, producers and subscriptions.
- `schemas`: the schema registry.
- `access`: authentication and authorization.
- `peers`: the other clusters, and the settings that are shared with them.
- `api`: the types of requests and responses.
- `settings`: every limit and timeout.
- `selector`: the language of message filters.
"""
