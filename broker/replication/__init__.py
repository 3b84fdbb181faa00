"""Copies a topic's messages, schedule and subscriptions to other clusters.

The sending side is on the left, the receiving side on the right::

    log, schedule ─▶ selection ─┐                      ┌─▶ log, schedule
                                replicator ══▶ receiver
    cursors ─▶ cursor_changes ──┘     (a link)         └─▶ shared_subscriptions ─▶ cursors

Every cluster identifies a message by its origin id (see `broker.state.origin_map`). The rules are
G1 to G9 of docs/protocol.md.

Modules, in reading order:

- `topic_replication`: starts and stops the replication of one topic
- `replica`: the topic and state on which all parts work
- `routes`: decides which origins are sent to which peer
- `replicator`: owns one peer's cursor, and reopens failed links
- `comparison`: decides where a new link starts sending
- `holdings`: the summary of stored messages that a receiver sends
- `sender`: sends frames over one link
- `selection`: chooses the messages to send
- `cursor_changes`: finds the acknowledgements to send
- `receiver`: stores the messages that peers send
- `shared_subscriptions`: applies the subscription updates that peers send
- `own_ids`: keeps origin ids unique after a restore
- `link`: the interface to other clusters
- `sdk_dialer`: implements that interface over gRPC
"""
