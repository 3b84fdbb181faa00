"""One handler per port. A handler only translates between the wire and `broker.service`.

The handlers of other systems' protocols do not import each other, and each is imported only if its
port is given.

- `handler`: the interface between a broker process and a handler.
- `rpc`: gRPC, for the SDK, for other brokers and for other clusters.
- `http`: health checks, metrics, the REST API, the schema registry's API and the web console.
- `pulsar`: Pulsar's binary protocol.
- `kafka`: Kafka's protocol.
- `amqp`: AMQP 0-9-1, for RabbitMQ's clients.
- `mqtt`: MQTT 3.1, 3.1.1 and 5.
- `rocketmq`: RocketMQ 5's gRPC protocol.
- `tcp_port`: the port that a handler listens on, and what its connections share.
- `credentials`: the login of a connection, which enters it in the register of connections.
- `grpc_tls`: TLS for the handlers that serve gRPC.
"""
