"""The MQTT sessions and retained messages of this broker's topics."""

import heapq
from collections.abc import Iterable, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from broker.access.context import require_principal
from broker.access.rules import CONSUME, PRODUCE, Resource
from broker.api.internal_topics import is_reserved
from broker.features.mqtt.devices import (
    CONNECTED,
    STATES,
    Devices,
    TopicDevices,
    retained_count,
    stored_devices,
)
from broker.features.mqtt.feature import MQTT_SESSION, Mqtt
from broker.features.mqtt.state.session import MqttSession
from broker.service.administration.paging import STILL_LISTING, Columns
from broker.service.administration.topics.listing import check_scope
from broker.service.administration.topics.loading_topics import STILL_LOADING, loading_or_closing
from broker.service.broker import Broker
from broker.service.doctor.device_rules import is_suspect, is_troubled, of_device, of_history
from broker.service.doctor.findings import short_name
from broker.service.monitoring.inventory import InventoryTopic
from magnetar.abridge import quoted
from magnetar.admin.device_values import (
    Device,
    DeviceList,
    DeviceSubscription,
    DeviceSummary,
    DeviceTopic,
    RetainedMessage,
    RetainedPage,
)
from magnetar.admin.inspection_values import Finding
from magnetar.admin.pages import PageRequest
from magnetar.errors import InvalidArgument, MessageNotFound, NotSupported, ResourceNotFound
from magnetar.mqtt_filters import is_filter, is_topic
from magnetar.quantity import duration
from magnetar.runtime.clock import yield_to_loop
from magnetar.topic import TopicName

if TYPE_CHECKING:
    from broker.features.mqtt.coordinator import MqttCoordinator

SESSIONS_PER_TURN: Final = 2_000
"""The number of sessions to go through before yielding to the event loop."""
MAX_TOPICS: Final = 100
DEVICES: Final = Columns[DeviceSummary](
    lambda one: f"{one.client_id}\n{one.topic.partition('://')[2]}\n{one.user}\n{one.address}",
    {
        "name": attrgetter("client_id", "topic"),
        "topic": attrgetter("topic"),
        "user": attrgetter("user"),
        "state": attrgetter("state"),
        "since": attrgetter("since_ms"),
        "expiry": attrgetter("expiry_s"),
        "subscriptions": attrgetter("subscriptions"),
        "backlog": attrgetter("backlog_messages"),
        "in_flight": attrgetter("in_flight_messages"),
    },
)
SUBSCRIPTIONS: Final = Columns[DeviceSubscription](
    lambda one: f"{one.filter}\n{one.group}",
    {
        "filter": attrgetter("filter", "group"),
        "qos": attrgetter("qos"),
        "group": attrgetter("group"),
    },
)


class LocalDevices:
    """Implements `DeviceOperations` for this broker."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    async def list(
        self, *, tenant: str, namespace: str, topic: str, state: str, page: PageRequest
    ) -> DeviceList:
        """List the sessions of the loaded topics, and of this broker's share of the others."""
        check_listing(page, tenant, namespace, state)
        broker, scope = (
            self._broker,
            Resource.named(tenant=tenant, namespace=namespace, topic=topic),
        )
        unloaded = await broker.stored_states.unloaded()
        is_listed = broker.inventory.complete
        busy = await loading_or_closing(broker.registry, Mqtt, _allows_devices)
        unloaded = [
            one
            for one in unloaded
            if _may_have_devices(one) and await self._is_listed(one.name, scope)
        ]
        stored = await broker.stored_states.summaries(unloaded, Mqtt.records, stored_devices)
        by_topic = stored.by_topic
        for view in await self._loaded(scope):
            by_topic[view.topic] = await _summarize(view)
        rows = [x for one in by_topic.values() for x in one.devices if state in ("", x.state)]
        problem = stored.problem if is_listed else STILL_LISTING
        if [name for name in busy if await self._is_listed(name, scope)]:
            problem = STILL_LOADING
        await yield_to_loop()
        part = DEVICES.part(rows, page, {broker.settings.broker_id: problem} if problem else {})
        return DeviceList(*part, largest_topics(_totals(*one) for one in by_topic.items()))

    async def findings(self, topic: str, limit: int) -> Sequence[Finding]:
        """Return up to `limit` findings about the sessions of one loaded topic, or of all."""
        found, now_ms = list[Finding](), self._broker.clock.wall_ms()
        for view in await self._loaded(Resource.named(topic=topic)):
            for client_id, ended in view.store.ended.items():
                if is_troubled(ended, now_ms):
                    past = ended.disconnect, ended.takeovers, ended.dropped
                    found += of_history(view.topic, client_id, *past, now_ms)
            for number, (session, backlog) in enumerate([*view.backlogs()], 1):
                if len(found) >= limit:
                    break
                if is_suspect(backlog, view.awaiting_since_ms(session), now_ms) or (
                    session.history and is_troubled(session.history, now_ms)
                ):
                    found += of_device(view.describe(session), now_ms)
                if number % SESSIONS_PER_TURN == 0:
                    await yield_to_loop()
        return found[:limit]

    async def _loaded(self, scope: Resource) -> tuple[Devices, ...]:
        """Return the sessions of those loaded topics in `scope` that the caller may see."""
        found = []
        for one in [*self._broker.registry.all()]:
            mqtt = one.features.get(Mqtt)
            if mqtt and mqtt.coordinator and await self._is_listed(one.name, scope):
                found += [] if one.closing else [mqtt.coordinator.devices]
        return tuple(found)

    async def _is_listed(self, topic: str, scope: Resource) -> bool:
        resource = Resource.named(topic=topic)
        return (
            scope.tenant in ("", resource.tenant)
            and scope.namespace in ("", resource.namespace)
            and scope.topic in ("", topic)
            and await self._broker.access.allows(require_principal(), "devices.get", resource)
        )

    async def get(self, client_id: str, *, topic: str, page: PageRequest) -> Device:
        coordinator, session = await self._session(topic, client_id)
        view = coordinator.devices
        rows, info = SUBSCRIPTIONS.page_of([*view.subscriptions(session)], page)
        return replace(view.describe(session), subscriptions=rows, page=info)

    async def disconnect(self, client_id: str, *, topic: str) -> None:
        coordinator, session = await self._session(topic, client_id)
        if session.opened.offline_ms:
            raise ResourceNotFound(f"MQTT client {quoted(client_id)} is not connected")
        await coordinator.close_client(client_id, ends_session=False)

    async def end_session(self, client_id: str, *, topic: str) -> int:
        coordinator, session = await self._session(topic, client_id)
        backlog = coordinator.devices.describe(session).summary.backlog_messages
        await coordinator.close_client(client_id, ends_session=True)
        return backlog

    async def list_retained(
        self, prefix: str, *, mqtt_filter: str, topic: str, limit: int, after: str
    ) -> RetainedPage:
        name, wanted = TopicName.parse(topic), listed_filter(prefix, mqtt_filter, limit)
        rights = await self._broker.mqtt.permit(require_principal(), CONSUME, name, wanted)
        if (coordinator := await self._coordinator(topic)) is None:
            return RetainedPage(())
        browser = coordinator.browse_retained()
        if mqtt_filter:
            return await browser.matches(mqtt_filter, limit, after)
        return await browser.children(prefix, limit, after, CONSUME not in rights.filters)

    async def get_retained(self, mqtt_topic: str, *, topic: str) -> RetainedMessage:
        return (await self._retained(CONSUME, topic, mqtt_topic))[1]

    async def delete_retained(self, mqtt_topic: str, *, topic: str) -> None:
        coordinator, _ = await self._retained(PRODUCE, topic, mqtt_topic)
        if standby := (await self._broker.existing_topic(topic)).standby:
            raise NotSupported(f"cannot delete a retained message of {topic} here: {standby}")
        await coordinator.delete_retained(mqtt_topic)

    async def _retained(
        self, operation: str, topic: str, mqtt_topic: str
    ) -> tuple[MqttCoordinator, RetainedMessage]:
        name, wanted = TopicName.parse(topic), _checked_topic(mqtt_topic)
        await self._broker.mqtt.permit(require_principal(), operation, name, wanted)
        coordinator = await self._coordinator(topic)
        if coordinator and (message := await coordinator.browse_retained().get(mqtt_topic)):
            return coordinator, message
        raise MessageNotFound(
            f"the MQTT topic {quoted(mqtt_topic)} has no retained message in {short_name(topic)}"
        )

    async def _session(self, topic: str, client_id: str) -> tuple[MqttCoordinator, MqttSession]:
        coordinator = await self._coordinator(topic)
        if coordinator and (session := coordinator.devices.find(client_id)):
            return coordinator, session
        problem = f"MQTT client {quoted(client_id)} has no session in {short_name(topic)}"
        history = coordinator.devices.store.ended.get(client_id) if coordinator else None
        if history is None or history.disconnect is None:
            raise ResourceNotFound(problem)
        age = duration((self._broker.clock.wall_ms() - history.disconnect.time_ms) / 1000)
        raise ResourceNotFound(
            f"{problem} any more; it was last seen {age} ago: {history.disconnect.reason}"
        )

    async def _coordinator(self, topic: str) -> MqttCoordinator | None:
        """Load a topic. Return None if MQTT clients have not used it."""
        if (mqtt := (await self._broker.existing_topic(topic)).features.get(Mqtt)) is None:
            return None
        await (coordinator := mqtt.open_coordinator()).until_loaded()
        return coordinator


def check_listing(page: PageRequest, tenant: str, namespace: str, state: str) -> None:
    """Raise InvalidArgument for an unknown column or state, or a wrong tenant or namespace."""
    DEVICES.check(page)
    check_scope(tenant, namespace)
    if state not in ("", *STATES):
        raise InvalidArgument(f"unknown state {quoted(state)}; use one of {', '.join(STATES)}")


def listed_filter(prefix: str, mqtt_filter: str, limit: int) -> str:
    """Return the filter that covers a list of retained messages. Raises InvalidArgument."""
    PageRequest(limit=limit)  # checks the range
    if prefix and mqtt_filter:
        raise InvalidArgument("give either a prefix or an MQTT filter, not both")
    if mqtt_filter and not is_filter(mqtt_filter):
        raise InvalidArgument(
            f"invalid MQTT topic filter {quoted(mqtt_filter)}; + and # must be whole levels, and"
            " # must be the last"
        )
    if prefix and not (prefix.endswith("/") and is_topic(prefix)):
        raise InvalidArgument(
            f"invalid prefix {quoted(prefix)}; give an MQTT topic and a slash, such as site/7/"
        )
    return mqtt_filter or f"{prefix}#"


def _checked_topic(mqtt_topic: str) -> str:
    """Return an MQTT topic. Raises InvalidArgument if it is not valid."""
    if not is_topic(mqtt_topic):
        raise InvalidArgument(
            f"invalid MQTT topic {quoted(mqtt_topic)}; it must not be empty, or have + or #"
        )
    return mqtt_topic


def largest_topics(topics: Iterable[DeviceTopic]) -> tuple[DeviceTopic, ...]:
    """Return the topics with the most sessions, without those that have nothing."""
    used = (one for one in topics if one.sessions or one.retained_messages)
    return tuple(heapq.nsmallest(MAX_TOPICS, used, key=lambda one: (-one.sessions, one.topic)))


def _may_have_devices(topic: InventoryTopic) -> bool:
    if topic.unloaded is not None and topic.unloaded.hold_kinds is not None:
        return MQTT_SESSION.code in topic.unloaded.hold_kinds
    return _allows_devices(topic.name)


def _allows_devices(topic: str) -> bool:
    name = TopicName.parse(topic)
    return name.partition < 0 and not is_reserved(name)


async def _summarize(view: Devices) -> TopicDevices:
    rows = []
    for session, backlog in [*view.backlogs()]:
        rows.append(view.summary(session, backlog))
        if len(rows) % SESSIONS_PER_TURN == 0:
            await yield_to_loop()
    return TopicDevices(rows, retained_count(view.store))


def _totals(topic: str, found: TopicDevices) -> DeviceTopic:
    connected = sum(one.state == CONNECTED for one in found.devices)
    return DeviceTopic(topic, len(found.devices), connected, found.retained_messages)
