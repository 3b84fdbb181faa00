"""A first program for each family of clients, with this cluster's addresses."""

from contextlib import suppress
from typing import Final, NamedTuple

from broker.access.rules import Resource, namespace_resource
from broker.protocols.http.console.addresses import outside_addresses, read_published
from broker.protocols.http.console.page import Action, ConsolePage, PageCall, Values
from broker.service.administration import operations as ops
from magnetar.errors import ResourceNotFound
from magnetar.runtime.network import Address
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT
from metadata.brokers import (
    AMQP,
    GRPC,
    HTTP,
    KAFKA,
    MQTT,
    PULSAR,
    ROCKETMQ,
    BrokerRegistration,
    not_draining,
)

DEFAULT: Final = f"{DEFAULT_TENANT}/{DEFAULT_NAMESPACE}"
MAX_ADDRESSES: Final = 3
MAX_SUGGESTED_TENANTS: Final = 20
MAX_SUGGESTED_NAMESPACES: Final = 100
MAX_SEARCHED: Final = 500
"""How many namespaces of a tenant are searched for the caller's rights."""


class Family(NamedTuple):
    """A family of clients. `name` is also that of its macro in `connect-programs.html`."""

    name: str
    label: str
    protocol: str
    package: str = ""
    """What pip installs for a program in Python. Empty for a shell script."""
    usual_port: int = 0
    """The port to suggest, if the protocol is off by default."""


FAMILIES: Final = {
    one.name: one
    for one in (
        Family("sdk", "Python SDK", GRPC, "magnetar"),
        Family("cli", "Command line", GRPC),
        Family("http", "HTTP", HTTP),
        Family("pulsar", "Pulsar", PULSAR, "pulsar-client", 6655),
        Family("kafka", "Kafka", KAFKA, "confluent-kafka", 9092),
        Family("rabbitmq", "RabbitMQ", AMQP, "pika", 5672),
        Family("mqtt", "MQTT", MQTT, "paho-mqtt", 1883),
        Family("rocketmq", "RocketMQ", ROCKETMQ, "rocketmq-python-client", 8081),
    )
}


class Target(NamedTuple):
    """Where and how a program connects."""

    addresses: list[Address]
    has_tls: bool
    namespace: str
    login: str
    """`token` or `password`, or empty without access control."""


def _endpoints(brokers: tuple[BrokerRegistration, ...], protocol: str) -> dict[Address, bool]:
    """Return the advertised addresses for a protocol, and whether to use TLS with each."""
    found = {}
    for one in brokers:
        if protocol == GRPC:
            found[one.tls_address or one.address] = one.tls_address is not None
        elif (address := one.addresses.get(protocol)) is not None:
            # RocketMQ's port is plain while TLS is permissive.
            is_plain = protocol == ROCKETMQ and one.plain_address is not None
            found[address] = one.tls_address is not None and not is_plain
    return found


async def _own_namespaces(call: PageCall) -> list[str]:
    """Return some of the namespaces that the caller administers, or else has a right in."""
    api, principal = call.administration.tenants, call.principal
    tenants = [principal.tenant] if principal.tenant else await api.list_tenants()
    own = [one for one in tenants if await call.may(ops.Tenants.get_tenant, Resource(one))]
    found: list[str] = []
    for tenant in own[:MAX_SUGGESTED_TENANTS]:
        with suppress(ResourceNotFound):
            found += await api.list_namespaces(tenant)
    for tenant in () if found else tenants[:MAX_SUGGESTED_TENANTS]:
        found += await call.broker.access.granted_namespaces(principal, tenant, MAX_SEARCHED)
    return found[:MAX_SUGGESTED_NAMESPACES]


async def _best_namespace(call: PageCall, suggested: list[str]) -> str:
    for namespace in (DEFAULT, *suggested):
        if await _may_run(call, namespace):
            return namespace
    return suggested[0] if suggested else DEFAULT


async def _may_run(call: PageCall, namespace: str) -> bool:
    resource = namespace_resource(namespace)
    return await call.may(ops.PUBLISHING, resource) and await call.may(ops.CONSUMING, resource)


async def _is_missing(call: PageCall, namespace: str) -> bool:
    """Return whether a namespace does not exist. Only its administrators are told."""
    resource = namespace_resource(namespace)
    if await call.may(ops.Tenants.get_namespace, resource):
        try:
            await call.administration.tenants.get_namespace(resource.tenant, resource.namespace)
        except ResourceNotFound:
            return True
    return False


async def _connect(call: PageCall) -> Values:
    family = FAMILIES.get(call.text("client"), FAMILIES["sdk"])
    suggested = await _own_namespaces(call)
    namespace = call.text("namespace") or await _best_namespace(call, suggested)
    login = call.text("login")
    if login not in ("token", "password"):
        login = "token" if call.principal.token_id else "password"
    brokers = not_draining(call.broker.directory.all())
    endpoints = _endpoints(brokers, family.protocol)
    has_tls = any(endpoints.values())
    addresses = [one for one, own in endpoints.items() if own == has_tls][:MAX_ADDRESSES]
    folder = call.broker.settings.published_addresses
    published = None if folder is None else read_published(folder, family.protocol)
    outside = outside_addresses(brokers, family.protocol, call.requested, published)
    network = ""
    if addresses and outside:
        network = "inside" if call.text("network") == "inside" else "outside"
    if network == "outside":
        addresses = outside[:MAX_ADDRESSES]
    return {
        "network": network,
        "families": FAMILIES.values(),
        "family": family,
        "target": Target(addresses, has_tls, namespace, login if call.broker.access.on else ""),
        "suggested": suggested,
        "may_run": await _may_run(call, namespace),
        "is_missing": await _is_missing(call, namespace),
    }


PAGES: Final = (ConsolePage("connect", ops.ANY_ROLE, _connect),)
ACTIONS: Final[tuple[Action, ...]] = ()
