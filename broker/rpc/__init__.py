"""The gRPC protocol handler, which translates between frames and calls of `Broker`.

Modules, in reading order:

- `server`: opens the ports and registers the services
- `service`: the `Broker` service, with one handler per method
- `producer_stream`, `consumer_stream`, `replication_stream`: the bidirectional streams
- `topic_watch_stream`, `pull_service`, `redrive_service`: the other data calls
- `stream_codec`: converts between frames and the types of `broker.api`
- `stream_writer`: queues the outgoing frames of a stream
- `relay`: forwards a stream to an owner that the client cannot reach
- `client_addresses`: the broker addresses for named listeners
- `credentials`, `renewal_service`: the credentials of calls, and their renewal
- `operations`: the operation that each method is authorized as
- `administration`: the `Admin` service
- `standard_services`: gRPC health checks and reflection
- `peer_channels`, `probe`: connections to other brokers
- `request_ids`, `plain_clients`: logging around every call
"""
