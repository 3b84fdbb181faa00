"""The handshake, which logs a client in and chooses its namespace."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from broker.access.rules import Resource
from broker.api.refusal import Refusal
from broker.api.requests import NotPermitted
from broker.features.queues.routing.table import decode_table, encode_table
from broker.protocols.amqp.client import MAX_FRAME_BYTES, MIN_FRAME_BYTES, AmqpClient
from broker.protocols.amqp.errors import AmqpCode
from broker.protocols.amqp.methods import Method
from broker.protocols.credentials import full_namespace, password_header
from magnetar import __version__
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, TopicNotFound, Unauthorized

MECHANISMS: Final = b"PLAIN AMQPLAIN EXTERNAL"
CAPABILITIES: Final = (
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "consumer_priorities",
    "direct_reply_to",
    "exchange_exchange_bindings",
    "per_consumer_qos",
    "publisher_confirms",
)


async def shake_hands(
    client: AmqpClient, cluster_id: str, expect: Callable[[Method], Awaitable[list[Any]]]
) -> None:
    """Log the client in, agree on limits and open its virtual host. `expect` reads one method."""
    properties = {
        "product": "Magnetar",
        "version": __version__,
        "platform": "Python",
        "cluster_name": cluster_id,
        "capabilities": dict.fromkeys(CAPABILITIES, True),
    }
    client.send(0, Method.CONNECTION_START, 0, 9, encode_table(properties), MECHANISMS, b"en_US")
    given, mechanism, response, _locale = await expect(Method.CONNECTION_START_OK)
    client.client_properties = about = decode_table(given)
    client.expects_reasons = client.supports("authentication_failure_close")
    client.connection.describe_client(*map(about.get, ("product", "version", "connection_name")))
    client.user, header = _credentials(mechanism, response)
    # A plain name may mean a user of the virtual host's tenant, which the client names last.
    needs_host = (
        header.startswith("Basic ")
        and "/" not in client.user
        and await client.broker.access.has_tenant_users()
    )
    if not needs_host:
        await _log_in(client, header)

    limits, client.expects_reasons = client.limits, True
    client.send(0, Method.CONNECTION_TUNE, limits.max_channels, MAX_FRAME_BYTES, limits.heartbeat_s)
    channels, frame_bytes, client.heartbeat_s = await expect(Method.CONNECTION_TUNE_OK)
    if 0 < frame_bytes < MIN_FRAME_BYTES or frame_bytes > MAX_FRAME_BYTES:
        raise Refusal(
            AmqpCode.NOT_ALLOWED,
            f"invalid frame_max {frame_bytes}; use {MIN_FRAME_BYTES} to {MAX_FRAME_BYTES}",
        )
    client.max_channels = min(channels or limits.max_channels, limits.max_channels)
    client.max_frame_bytes = frame_bytes or MAX_FRAME_BYTES

    host = (await expect(Method.CONNECTION_OPEN))[0]
    client.namespace = full_namespace(host.removeprefix("/"))
    if needs_host:
        await _log_in(client, header)
    own_tenant = client.principal.tenant
    if own_tenant not in ("", client.namespace.partition("/")[0]):
        try:  # before the lookup, so that the answer does not tell whether the namespace exists
            namespace = Resource.named(namespace=client.namespace)
            await client.broker.access.check(client.principal, "exchanges.list", namespace)
        except NotPermitted as error:
            raise Refusal(
                AmqpCode.NOT_ALLOWED, f"access to vhost {quoted(host)} refused: {error}"
            ) from None
    try:
        client.max_message_bytes = await client.requests.open_namespace(
            client.principal, client.namespace
        )
    except InvalidArgument, TopicNotFound:
        refusal = Refusal(
            AmqpCode.NOT_ALLOWED,
            f"vhost {quoted(host)} not found; use / or TENANT/NAMESPACE of an existing namespace",
        )
        client.credentials.refused(refusal, client.namespace.partition("/")[0], client.user)
        raise refusal from None
    await client.credentials.admit(Resource.named(namespace=client.namespace))
    client.send(0, Method.CONNECTION_OPEN_OK, "")


async def _log_in(client: AmqpClient, header: str) -> None:
    await client.credentials.log_in(header, tenant=client.namespace.partition("/")[0])
    client.principal = client.credentials.principal_for(client)


async def update_secret(client: AmqpClient, secret: bytes) -> None:
    """Renew the connection's credentials with a new password or token."""
    header = password_header(client.user, secret.decode(errors="replace"))
    await client.credentials.log_in(header, again=True, tenant=client.namespace.partition("/")[0])
    client.send(0, Method.CONNECTION_UPDATE_SECRET_OK)


def _credentials(mechanism: str, response: bytes) -> tuple[str, str]:
    """Return the user name and the `authorization` header."""
    if mechanism == "EXTERNAL":
        return "", ""
    if mechanism == "PLAIN":
        user, _, password = response.decode(errors="replace").partition("\0")[2].partition("\0")
    elif mechanism == "AMQPLAIN":
        table = decode_table(response)
        user, password = str(table.get("LOGIN", "")), str(table.get("PASSWORD", ""))
    else:
        raise Unauthorized(f"unknown mechanism {quoted(mechanism)}; use {MECHANISMS.decode()}")
    return user, password_header(user, password)
