"""Handlers for the protocols of other systems. Each is imported only if its port is given.

A handler is a codec without I/O, and sessions that translate to `broker.broker`. Handlers do not
import each other.

- `tcp_port`: the port that each handler listens on, and what its connections share.
- `credentials`: the identity of a connection, which its client can renew.
- `pulsar`: Pulsar's binary protocol.
- `kafka`: Kafka's protocol.
- `amqp`: AMQP 0-9-1, for RabbitMQ's clients.
- `mqtt`: MQTT 3.1, 3.1.1 and 5.
- `rocketmq`: RocketMQ 5's gRPC protocol.
"""
