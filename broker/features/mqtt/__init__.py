"""MQTT's sessions, at the owner of the topic that stores their messages.

    publish ─▶ Intake ─▶ the log ─▶ Routing ─▶ a session's queue ─▶ Delivery ─▶ the client's broker

An MQTT topic is the key of a message. docs/adr/0064-mqtt-sessions-live-at-one-owner.md gives the
reasons.

- `reasons`: MQTT 5's reason codes. `events_pb2` has what brokers send to the owner, and get back.
- `requests`: authorizes clients, at any broker.
- `feature`: plugs the sessions into their topic.
- `context`: what these classes need from their topic and their broker.
- `link`: carries the events of a broker's clients to the owner. `link_acceptor` accepts it there,
  and `broker_link` serves it.
- `linked_connection`: what a client's broker keeps, to resume a connection at the next owner.
- `coordinator`: connects the parts, and hands them off.
- `clients`: connections, takeovers, wills and the expiry of sessions.
- `publishes`: accepts or refuses messages, and knows the packet ids of those with QoS 2.
- `subscribing`: subscriptions, shared ones included.
- `system_topics`: the figures in `$SYS`. `reserved_topics` keeps clients from publishing there.
- `intake`: stores published messages in batches.
- `messages`: their form in a batch.
- `routing`, `matching`: match the log's messages with the subscriptions.
- `deferring`: holds back the messages of open transactions.
- `owed`: names the messages that retention must keep for the sessions.
- `delivery`: sends queued messages, and handles their acknowledgements.
- `retained`: stores the retained messages, and reads them for new subscriptions.
- `journal`: writes changes, and holds back what depends on them.
- `store`, `records`: the stored sessions and retained messages. `stats` reports them.
- `skipped`: the times offline of a session that lags.
- `topic_tree`: matches MQTT topics with filters.
"""
