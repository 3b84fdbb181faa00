"""The results of `client.admin.connections`."""

from collections.abc import Mapping
from dataclasses import dataclass

from magnetar.admin.pages import PageInfo


@dataclass(frozen=True, slots=True)
class ClientInfo:
    """The client behind a producer or a consumer. Escape the texts before you print them.

    Attributes:
        user: The client's role. Empty without authentication.
        address: The client's host and port, as the broker sees them.
        protocol: `grpc` (the SDK), `http`, `pulsar`, `kafka`, `amqp`, `mqtt` or `rocketmq`.
        library: The name and version of the client library, if the client gave them.
        client_id: The client id of Kafka, MQTT or RocketMQ, AMQP's `connection_name`, or the SDK's
            process and host, as in `4711@web-1`.
        connection_id: The id for `Connections.close`. Empty for HTTP, which has no connection.
        app_version: The `version` of the worker's `App`, if it has one.
    """

    user: str
    address: str
    protocol: str = ""
    library: str = ""
    client_id: str = ""
    connection_id: str = ""
    app_version: str = ""


@dataclass(frozen=True, slots=True)
class ConnectionInfo:
    """A client's connection to one broker.

    The three `client_` fields are whatever the client says, cut to 200 characters. Escape them
    before you print them.

    Attributes:
        id: The connection's id, which is unique in the cluster and starts with `broker_id`.
        broker_id: The broker that the client is connected to.
        protocol: `grpc` (the SDK), `pulsar`, `kafka`, `amqp`, `mqtt` or `rocketmq`.
        user: The client's role. Empty without authentication.
        tenants: The tenants against whose `max_connections` the connection counts.
        address: The client's host and port, as the broker sees them.
        tls: Whether the connection is encrypted.
        client_name: The name of the client library.
        client_version: The version of the client library.
        client_id: The client id of Kafka, MQTT or RocketMQ, AMQP's `connection_name`, or the SDK's
            process and host, as in `4711@web-1`.
        connected_since_ms: When the client connected, in milliseconds since the epoch.
        publishes_to: The topics that it has published to, up to the last 20.
        consumes_from: The topics that it has consumed from, up to the last 20.
        messages_in: The messages that it has published.
        bytes_in: Their size, which includes the headers of batches.
        messages_out: The messages that were delivered to it.
        bytes_out: Their size, which includes the headers of batches.
        namespace: The namespace of a Kafka, AMQP or MQTT connection, as tenant/namespace.
        messages_in_per_second: The rate of `messages_in` in the broker's last interval of 5 s.
        bytes_in_per_second: The same for `bytes_in`.
        messages_out_per_second: The same for `messages_out`.
        bytes_out_per_second: The same for `bytes_out`.
        app_version: The `version` of the worker's `App`, if it has one.
    """

    id: str
    broker_id: str
    protocol: str
    user: str
    tenants: tuple[str, ...]
    address: str
    tls: bool
    client_name: str
    client_version: str
    client_id: str
    connected_since_ms: int
    publishes_to: tuple[str, ...]
    consumes_from: tuple[str, ...]
    messages_in: int
    bytes_in: int
    messages_out: int
    bytes_out: int
    namespace: str = ""
    messages_in_per_second: float = 0.0
    bytes_in_per_second: float = 0.0
    messages_out_per_second: float = 0.0
    bytes_out_per_second: float = 0.0
    app_version: str = ""

    @property
    def client(self) -> ClientInfo:
        """The client, as the statistics of a topic show it."""
        library = f"{self.client_name} {self.client_version}".strip()
        return ClientInfo(
            self.user,
            self.address,
            self.protocol,
            library,
            self.client_id,
            self.id,
            self.app_version,
        )


@dataclass(frozen=True, slots=True)
class ConnectionList:
    """One page of connections.

    Attributes:
        connections: The connections.
        page: The size of the list after `after`, and the brokers whose connections are missing.
        next_after: The argument `after` for the next page. Empty on the last page, and if sorted.
    """

    connections: tuple[ConnectionInfo, ...]
    page: PageInfo
    next_after: str = ""


@dataclass(frozen=True, slots=True)
class ClosedConnections:
    """The result of closing a user's connections.

    Attributes:
        closed: The number of connections that were closed.
        unanswered: For each broker where the user may still be connected, its id and the reason.
    """

    closed: int
    unanswered: Mapping[str, str]
