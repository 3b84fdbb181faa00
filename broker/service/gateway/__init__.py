"""Publishes to and consumes from any topic, for clients that know only one broker.

    gRPC `Messaging`, HTTP, console ─▶ Gateway ─ Multiplex call ─▶ the topic's owner
                                          └─ `OwnBroker` ───▶ this broker, if it is the owner

The gateway keeps nothing that a client depends on. Leases and deduplication are at the topic's
owner, so a client may send each request to another broker.

Modules, in reading order:

- `values`: the requests and results, independent of any protocol.
- `gateway`: limits, times out and authorizes requests.
- `producers`: the producers, which callers share.
- `json_check`: refuses JSON for a topic with a binary schema.
- `consumers`: pull consumers that act on behalf of each caller.
- `group_puller`: the pull consumer of a RocketMQ group.
- `received_messages`: converts pulled messages to those of a response.
- `ack_ids`: the text that identifies a delivery.
"""
