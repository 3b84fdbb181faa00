"""Authorizes MQTT clients, and gives them the link to their topic. Any broker serves any client."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial

from broker.access.rules import CONSUME, LOOKUP, PRODUCE, Resource
from broker.api.connection import RevocableSession
from broker.api.internal_topics import EXCHANGE_PREFIX
from broker.api.refusal import Refusal
from broker.api.requests import NotPermitted, Principal
from broker.cluster.links.link import LinkContext
from broker.cluster.links.server import LinkServer
from broker.features.context import RequestContext
from broker.features.mqtt.links.link import MqttLink
from broker.features.mqtt.reasons import Reason
from magnetar.mqtt_filters import (
    DEFAULT_TOPIC,
    JOINED_EXCHANGE,
    covers,
    is_topic,
    split_grant_topic,
)
from magnetar.topic import TopicName

SUBSCRIPTION = "mqtt"
"""The subscription name that a grant's prefix has to allow."""
_REMEDY = "see the option --mqtt-filter of `magnetar admin permissions grant`"


@dataclass(slots=True)
class Rights:
    """What a connection may do. It ends when it loses one of these grants."""

    filters: dict[str, list[str]] = field(default_factory=dict)
    """For an operation that is not allowed on the whole topic, the filters that allow it."""
    is_administrator: bool = False

    def allow(self, operation: str, topic_filter: str) -> bool:
        """Return whether the operation is allowed on all MQTT topics that match the filter."""
        granted = self.filters.get(operation)
        return granted is None or any(covers(one, topic_filter) for one in granted)


class MqttRequests:
    """The requests of this broker's MQTT clients, and its links to their topics."""

    def __init__(
        self, context: RequestContext, link_context: LinkContext, server: LinkServer
    ) -> None:
        self._context = context
        self._link_context = link_context
        self._server = server
        self.links: dict[str, MqttLink] = {}
        self._access = context.access
        self._resolver = context.resolver

    async def authorize(
        self, principal: Principal, topic: TopicName, client_id: str, connection: RevocableSession
    ) -> Rights:
        """Return a connection's rights. Raises Unauthorized if it has none."""
        self._context.membership.check_serving()
        access, whole = self._access, Resource.of(topic, SUBSCRIPTION, is_fixed=True)
        rights, used = await self._granted(principal, topic, client_id)
        if not used:
            error = NotPermitted(
                f"role {principal.role!r} has no grant on {topic.full}, nor on an MQTT filter that"
                f" fits its name and client id; {_REMEDY}"
            )
            access.refusals.add(principal, LOOKUP, whole, str(error), True)
            raise error
        if topic.persistent and access.on:  # a grant on a filter also allows creating the topic
            creating = next((one for _, one in used if one.is_mqtt_filter), whole)
            is_missing = partial(self._context.catalog.would_create, topic)
            await access.check_auto_creation(principal, creating, is_missing)
        for operation, resource in used:
            self._context.reauthorizer.add(principal, operation, resource, connection)
        for operation, resource in await self._apply_denials(principal, topic, rights):
            self._context.reauthorizer.add(
                principal, operation, resource, connection, only_denials=True
            )
        return rights

    async def permit(
        self, principal: Principal, operation: str, topic: TopicName, mqtt_filter: str
    ) -> Rights:
        """Raise NotPermitted unless a client of this principal may publish or subscribe there.

        There is no client id, so a grant with `{client}` does not apply.
        """
        rights, _ = await self._granted(principal, topic, "")
        if rights.allow(operation, mqtt_filter):
            await self._apply_denials(principal, topic, rights)
        if not rights.allow(operation, mqtt_filter):
            raise self.refusal(principal, operation, topic, mqtt_filter)
        return rights

    async def _granted(
        self, principal: Principal, topic: TopicName, client_id: str
    ) -> tuple[Rights, list[tuple[str, Resource]]]:
        """Return a client's rights, and the operations and resources that they rest on."""
        access, whole = self._access, Resource.of(topic, SUBSCRIPTION, is_fixed=True)
        rights = Rights(is_administrator=await access.allows(principal, "topics.terminate", whole))
        used: list[tuple[str, Resource]] = []
        for operation in (PRODUCE, CONSUME):
            if await access.allows(principal, operation, whole):
                used.append((operation, whole))
                continue
            filters = rights.filters[operation] = []
            for name in await access.granted_topics(principal, whole):
                resource = replace(whole, topic=name, is_mqtt_filter=True)
                granted, template = split_grant_topic(name)
                found = granted == topic.full and _filled_in(template, principal.name, client_id)
                if found and await access.allows(principal, operation, resource):
                    filters.append(found)
                    used.append((operation, resource))
        return rights, used

    async def _apply_denials(
        self, principal: Principal, topic: TopicName, rights: Rights
    ) -> list[tuple[str, Resource]]:
        """Take away the rights with which a client of a joined topic could evade an ACL.

        Its messages are routed later and without it, so they can reach any queue. Return the
        operations and resources that no ACL denies now.
        """
        may_be_joined = self._access.on and topic.local == DEFAULT_TOPIC
        if not (may_be_joined and (await self._resolver.resolve(topic)).mqtt_joins_amq_topic):
            return []
        not_denied = []
        exchange = replace(topic, local=EXCHANGE_PREFIX + JOINED_EXCHANGE)
        for right, operation, resource in [
            (PRODUCE, PRODUCE, Resource(topic.tenant, topic.namespace)),
            (CONSUME, "exchanges.bind", Resource.of(exchange)),
        ]:
            if rights.filters.get(right) == []:
                continue
            try:
                await self._access.check_not_denied(principal, operation, resource)
            except NotPermitted:
                rights.filters[right] = []
            else:
                not_denied.append((operation, resource))
        return not_denied

    def refusal(
        self, principal: Principal, operation: str, topic: TopicName, name: str
    ) -> NotPermitted:
        """Record that `Rights` do not allow an operation on an MQTT topic, and return the error."""
        action = operation.removeprefix("topics.")
        error = NotPermitted(
            f"role {principal.role!r} may not {action} on the MQTT topic {name[:200]!r}; {_REMEDY}"
        )
        self._access.refusals.add(principal, operation, Resource.of(topic), str(error), True)
        return error

    async def max_message_bytes(self, topic: TopicName) -> int:
        """Return the topic's max message size. Raises TopicNotFound without its namespace."""
        return (await self._resolver.resolve(topic)).max_message_size_bytes

    def link(self, topic: TopicName) -> MqttLink:
        """Return the link to a topic's owner, which all clients of that topic share."""
        links = self.links
        if topic.full not in links:
            find_owner, forget = (
                partial(self._owner_of, topic),
                partial(links.__delitem__, topic.full),
            )
            timeout_s = self._context.settings.mqtt.login_timeout_s
            links[topic.full] = MqttLink(
                self._link_context, topic.full, timeout_s, find_owner, forget
            )
        return links[topic.full]

    def draining(self) -> None:
        """Tell the connected clients to connect again, because this broker is being drained."""
        error = Refusal(Reason.USE_ANOTHER_SERVER, "the broker is draining; use another one")
        for link in [*self.links.values()]:
            link.disconnect_all(error)

    async def _owner_of(self, topic: TopicName, unreachable: str) -> str:
        """Only a connecting client creates the topic, so that a deleted one stays deleted."""
        link = self.links[topic.full]
        create = link.has_new_clients and (await self._resolver.resolve(topic)).auto_create_topics
        return await self._server.owner_of(topic, unreachable, create=create)


def _filled_in(template: str, role: str, client_id: str) -> str:
    """Return "" if a placeholder's value is not a single level, since it could widen the filter."""
    values = {"{role}": role, "{client}": client_id}
    if any(name in template and not _is_level(value) for name, value in values.items()):
        return ""
    return role.join(one.replace("{client}", client_id) for one in template.split("{role}"))


def _is_level(text: str) -> bool:
    return is_topic(text) and "/" not in text
