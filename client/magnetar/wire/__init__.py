"""The gRPC protocol between clients and brokers.

Its schema is in `proto/magnetar/wire`.

- `broker_pb2`, `broker_pb2_grpc`: generated from `broker.proto`, the messaging API.
- `admin_pb2`: generated from `admin.proto`, the administration API.
- `messaging_pb2`, `messaging_pb2_grpc`: generated from `messaging.proto`, for other languages.
- `frames`: faster, hand-written protobuf codecs for the frames that carry messages.
- `multiplex`: many streams in one call, each with its own flow control.
- `shared_payloads`: sends the equal payloads of many streams as one.
- `stream_runs`: the compact form in which a frame names many streams.
- `link_window`: limits the bytes in flight by what a network path delivers.
- `pacing`: limits what such a call has in flight, so that a slow link stays open.
- `lookup_topics`: the feature name and the limit of the call that looks up many topics.
- `errors`: converts between exceptions and wire errors.
- `schemas`: converts schemas to and from their messages.
- `options`: gRPC options of clients and servers.
- `listener_name`: the header with which a client chooses among a broker's advertised addresses.
- `user_agent`: the header that names the SDK's version, process and host.
- `cluster_id`: the header that names the cluster which a call is meant for.
- `renewal`: the headers for renewing the credentials of open streams.
"""
