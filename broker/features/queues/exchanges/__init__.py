"""Routes messages and serves queues at the broker to which a client is connected.

    handler ─▶ Router ─ Follower ──▶ the namespace's coordinator
                      └ QueueLink ─▶ the queue's owner, which may be this broker

A link outlives its stream. It finds the next owner, and repeats what that has not confirmed.

- `router`: a broker's followers and links.
- `unroutable`: counts the messages that reached no queue.
- `queue_locator`: finds the broker to which a link connects.
- `follower`: a leased copy of a namespace's topology.
- `queue_link`: the link to one queue.
- `mqtt_link`: the link to the MQTT sessions that `amq.topic` routes to.
- `appender`: collects the messages for one queue in batches.
- `receiver`: the consumers of one queue, and the messages that they hold.
"""
