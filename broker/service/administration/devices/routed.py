"""Merges the brokers' lists of MQTT sessions, and sends the other calls to the topic's owner."""

from collections.abc import Awaitable, Callable

from broker.access.context import require_principal
from broker.access.rules import CONSUME, PRODUCE
from broker.service.administration.devices.local import (
    DEVICES,
    check_listing,
    largest_topics,
    listed_filter,
)
from broker.service.administration.interface import DeviceOperations
from broker.service.administration.operation import changes, reads
from broker.service.administration.paging import Rows
from broker.service.administration.routing import Routing
from broker.service.broker import Broker
from magnetar.admin.device_values import Device, DeviceList, RetainedMessage, RetainedPage
from magnetar.admin.pages import PageRequest
from magnetar.errors import InvalidArgument
from magnetar.topic import TopicName


class Devices:
    """Implements `DeviceOperations` for the whole cluster."""

    def __init__(self, broker: Broker, routing: Routing) -> None:
        self._broker = broker
        self._routing = routing

    @reads("devices.list")
    async def list(
        self,
        *,
        tenant: str = "",
        namespace: str = "",
        topic: str = "",
        state: str = "",
        page: PageRequest,
    ) -> DeviceList:
        check_listing(page, tenant, namespace, state)
        parts, silent = await self._routing.at_every_broker(
            lambda broker, _: broker.devices.list(
                tenant=tenant, namespace=namespace, topic=topic, state=state, page=page
            )
        )
        rows, info = DEVICES.merge([Rows(one.devices, one.page) for one in parts], page, silent)
        topics = {one.topic: one for part in parts for one in part.topics}
        return DeviceList(rows, info, largest_topics(topics.values()))

    @reads("devices.get")
    async def get(self, client_id: str, *, topic: str, page: PageRequest) -> Device:
        return await self._at_owner(topic, lambda x, name: x.get(client_id, topic=name, page=page))

    @changes("devices.close")
    async def disconnect(self, client_id: str, *, topic: str) -> None:
        await self._at_owner(topic, lambda x, name: x.disconnect(client_id, topic=name))

    @changes("devices.close")
    async def end_session(self, client_id: str, *, topic: str) -> int:
        return await self._at_owner(topic, lambda x, name: x.end_session(client_id, topic=name))

    @reads("retained.read")
    async def list_retained(
        self, prefix: str, *, mqtt_filter: str, topic: str, limit: int, after: str
    ) -> RetainedPage:
        await self._permit(CONSUME, topic, listed_filter(prefix, mqtt_filter, limit))
        return await self._at_owner(
            topic,
            lambda owner, name: owner.list_retained(
                prefix, mqtt_filter=mqtt_filter, topic=name, limit=limit, after=after
            ),
        )

    @reads("retained.read")
    async def get_retained(self, mqtt_topic: str, *, topic: str) -> RetainedMessage:
        await self._permit(CONSUME, topic, mqtt_topic)
        return await self._at_owner(topic, lambda x, name: x.get_retained(mqtt_topic, topic=name))

    @changes("retained.delete")
    async def delete_retained(self, mqtt_topic: str, *, topic: str) -> None:
        await self._permit(PRODUCE, topic, mqtt_topic)
        await self._at_owner(topic, lambda x, name: x.delete_retained(mqtt_topic, topic=name))

    async def _permit(self, operation: str, topic: str, mqtt_filter: str) -> None:
        """The owner checks this too. A refusal here neither loads the topic nor reveals it."""
        name = TopicName.parse(topic)
        await self._broker.mqtt.permit(require_principal(), operation, name, mqtt_filter)

    async def _at_owner[Result](
        self, topic: str, call: Callable[[DeviceOperations, str], Awaitable[Result]]
    ) -> Result:
        name = (await self._routing.names(topic))[0]
        if name.partition >= 0 or not name.persistent:
            kind = "partitioned" if name.persistent else "non-persistent"
            raise InvalidArgument(f"{name.base.full} is {kind}, so MQTT clients cannot use it")
        return await self._routing.at_owner(name, lambda owner, full: call(owner.devices, full))
