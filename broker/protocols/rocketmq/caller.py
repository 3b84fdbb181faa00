"""The identity of a call, and the names of its topic and consumer group."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from broker.access.rules import Resource
from broker.access.signatures import Signed
from broker.api.refusal import Refusal
from broker.api.requests import Principal
from broker.protocols.credentials import TOKEN_PREFIX, full_namespace, password_header
from broker.protocols.grpc_tls import client_certificate
from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.errors import RocketMqCode
from broker.service.broker import Broker
from magnetar.abridge import quoted
from magnetar.topic import TopicName
from metadata.brokers import ROCKETMQ
from tenants.users import is_access_key

SCHEME: Final = "MQv2-HMAC-SHA1 "
MAX_NAME_CHARACTERS: Final = 255
RETRY_PREFIX: Final = "%RETRY%"


class GroupSubscription(NamedTuple):
    """A consumer group's subscription to one topic."""

    topic: str
    name: str


@dataclass(frozen=True, slots=True)
class Caller:
    """The authenticated client of one call, with the time left until the call's deadline."""

    principal: Principal
    client_id: str
    namespace: str
    """The namespace of the resources that name none."""
    timeout_s: float | None = None
    connected_ms: int = 0
    """When the client opened its telemetry stream to this broker, or 0 if it has none."""

    @property
    def key(self) -> tuple[str, str]:
        """Identifies the client. A client with another role cannot act in its name."""
        return self.principal.role, self.client_id

    def topic(self, resource: pb.Resource) -> TopicName:
        """Return the topic that a resource names. Raises InvalidTopicName or Refusal."""
        namespace = full_namespace(resource.resource_namespace or self.namespace)
        name = TopicName.parse(f"persistent://{namespace}/{resource.name}")
        if name.local.startswith(RETRY_PREFIX):
            raise Refusal(
                RocketMqCode.ILLEGAL_TOPIC,
                f"there is no retry topic {name.local}: a failed message is delivered again from"
                " its own topic; use that topic, or %DLQ%GROUP for dead letters",
            )
        if name.partition >= 0:
            raise Refusal(
                RocketMqCode.ILLEGAL_TOPIC,
                f"{name.local} is the name of a partition; use {name.base.local}",
            )
        return name

    def group(self, topic: pb.Resource, group: pb.Resource) -> GroupSubscription:
        """Return the subscription for a topic and a group. Raises InvalidTopicName or Refusal."""
        if not (0 < len(group.name) <= MAX_NAME_CHARACTERS and group.name.isprintable()):
            raise Refusal(
                RocketMqCode.ILLEGAL_CONSUMER_GROUP,
                f"invalid consumer group {quoted(group.name)}; use 1 to {MAX_NAME_CHARACTERS}"
                " printable characters",
            )
        return GroupSubscription(self.topic(topic).full, group.name)


async def authenticate(broker: Broker, context: Any) -> Caller:
    """Return the caller of a gRPC call. Raises Unauthorized, ConnectionFailed or Refusal."""
    headers = {
        name: value for name, value in context.invocation_metadata() or () if isinstance(value, str)
    }
    principal = Principal(context.peer(), protocol=ROCKETMQ)
    if broker.access.on:
        header = authorization_of(headers.get("authorization", ""))
        if signed := signed_of(headers):
            principal = await broker.access.principal_of_signature(context.peer(), signed, header)
        else:
            certificate = b"" if header else client_certificate(context)
            principal = await broker.access.principal(context.peer(), header, certificate)
        principal = replace(principal, protocol=ROCKETMQ)
    await broker.permit(principal, "cluster.get", Resource())
    if len(client_id := headers.get("x-mq-client-id", "")) > MAX_NAME_CHARACTERS:
        raise Refusal(
            RocketMqCode.BAD_REQUEST,
            f"the client id has {len(client_id):,} characters; use at most {MAX_NAME_CHARACTERS}",
        )
    return Caller(principal, client_id, headers.get("x-mq-namespace", ""), context.time_remaining())


def signed_of(headers: Mapping[str, str]) -> Signed | None:
    """Return the signature of a call, or None if its credential cannot be a stored access key."""
    header = headers.get("authorization", "")
    credential = _credential(header) if header.startswith(SCHEME) else ""
    key = credential.partition("/")[0]  # Go and C++ append /REGION/SERVICE
    if ":" in credential or not is_access_key(key):
        return None
    tenant = full_namespace(headers.get("x-mq-namespace", "")).partition("/")[0]
    signature = header.rpartition("Signature=")[2]
    return Signed(key, headers.get("x-mq-date-time", ""), signature, tenant)


def _credential(header: str) -> str:
    return header.partition("Credential=")[2].rpartition(", SignedHeaders=")[0]


def authorization_of(header: str) -> str:
    """Convert RocketMQ's `authorization` header, if its access key is a token or USER:PASSWORD."""
    if not header.startswith(SCHEME):
        return header
    if not (key := _credential(header)):
        return ""
    if key.startswith(TOKEN_PREFIX) or ":" not in key:
        return f"Bearer {key.removeprefix(TOKEN_PREFIX)}"
    user, _, password = key.partition(":")
    return password_header(user, password)
