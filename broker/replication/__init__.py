"""Copies a topic's messages, schedule and subscriptions to other clusters.

    log, schedule ─▶ selection ─┐                      ┌─▶ log, schedule
                                replicator ══▶ receiver
    cursors ─▶ cursor_changes ──┘     (a link)         └─▶ shared_subscriptions ─▶ cursors

Start reading at `topic_replication`. `routes` says which origins go to which peer, and
`broker.state.origin_map` how all clusters name a message. `comparison` decides where a new link
begins. The rules are G1 to G9 of docs/protocol.md.
"""
