"""Describes MQTT sessions for operators, whether or not their topic is loaded."""

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from broker.features.mqtt.events_pb2 import Message
from broker.features.mqtt.state.history import History
from broker.features.mqtt.state.records import MqttChanged
from broker.features.mqtt.state.session import GROUP_PREFIX, MqttSession
from broker.features.mqtt.state.store import MqttStore
from broker.features.mqtt.stats import owed_to, sessions_owed
from magnetar.admin.device_values import (
    Device,
    DeviceConnection,
    DeviceSubscription,
    DeviceSummary,
    DeviceWill,
)
from magnetar.admin.pages import PageInfo
from magnetar.mqtt_filters import without_share
from metadata.topics import TopicRecord

if TYPE_CHECKING:
    from broker.features.mqtt.dispatch.delivery import Delivery

CONNECTED: Final = "connected"
OFFLINE: Final = "offline"
RECONNECTING: Final = "reconnecting"
STATES: Final = (CONNECTED, OFFLINE, RECONNECTING)
_VERSIONS: Final = {3: "3.1", 4: "3.1.1", 5: "5"}
_NO_HISTORY: Final = History()


class Devices:
    """A view of one topic's sessions.

    `stored_from` counts the routed messages from an ordinal on. `delivery` is None if the topic is
    not loaded.
    """

    def __init__(
        self,
        topic: str,
        store: MqttStore,
        stored_from: Callable[[int], int],
        delivery: Delivery | None,
    ) -> None:
        self.topic = topic
        self.store = store
        self._stored_from = stored_from
        self._delivery = delivery
        self._online = {} if delivery is None else delivery.online

    def find(self, client_id: str) -> MqttSession | None:
        """Return a client's session, or None. The sessions of shared subscriptions are left out."""
        session = self.store.by_client.get(client_id)
        return None if session is None or session.share else session

    def backlogs(self) -> Iterator[tuple[MqttSession, int]]:
        """Yield each client's session, with the number of messages that it is owed."""
        return (one for one in sessions_owed(self.store, self._stored_from) if not one[0].share)

    def summary(self, session: MqttSession, backlog: int) -> DeviceSummary:
        opened, since_ms, address = session.opened, session.opened.offline_ms, ""
        state = OFFLINE if since_ms else RECONNECTING
        if (connection := self._online.get(session)) is not None:
            state, since_ms, address = CONNECTED, connection.since_ms, connection.address
        return DeviceSummary(
            client_id=opened.client_id,
            topic=self.topic,
            user=opened.role,
            state=state,
            since_ms=since_ms,
            address=address,
            expiry_s=opened.expiry_s,
            subscriptions=len(session.subscriptions),
            backlog_messages=backlog,
            in_flight_messages=len(session.in_flight),
        )

    def describe(self, session: MqttSession) -> Device:
        """Return all about a session except its subscriptions."""
        history = session.history or _NO_HISTORY
        return Device(
            summary=self.summary(session, owed_to(session, self._stored_from)),
            subscriptions=(),
            page=PageInfo(),
            connection=self._connection(session),
            will=_will_of(session),
            last_disconnect=history.disconnect,
            takeovers=history.takeovers,
            dropped=history.dropped,
        )

    def subscriptions(self, session: MqttSession) -> Iterator[DeviceSubscription]:
        for name, one in session.subscriptions.items():
            options = one.qos, one.no_local, one.keeps_retain, one.identifier
            if name not in session.shares:
                yield DeviceSubscription(name, *options)
                continue
            backlog = owed_to(self.store.by_client[GROUP_PREFIX + name], self._stored_from)
            group, members = name.split("/")[1], len(self.store.members[name])
            yield DeviceSubscription(without_share(name), *options, group, members, backlog)

    def awaiting_since_ms(self, session: MqttSession) -> int:
        """Return since when a connected client has not acknowledged what it was sent, or 0."""
        connection = self._online.get(session)
        if connection is None or len(session.in_flight) <= len(connection.resend):
            return 0
        return connection.progress_ms

    def _connection(self, session: MqttSession) -> DeviceConnection | None:
        if self._delivery is None or (connection := self._online.get(session)) is None:
            return None
        return DeviceConnection(
            connection.connection_id,
            _VERSIONS.get(connection.protocol_level, ""),
            connection.keep_alive_s,
            self._delivery.max_in_flight(connection),
            self.awaiting_since_ms(session),
            self._delivery.is_rate_limited(session),
        )


def _will_of(session: MqttSession) -> DeviceWill | None:
    if not session.opened.will:
        return None
    will, delay_s = Message.FromString(session.opened.will), session.opened.will_delay_s
    return DeviceWill(will.topic, len(will.payload), will.qos, will.retain, delay_s)


class TopicDevices(NamedTuple):
    """The sessions of one topic, and its number of retained messages, or -1 if that is unknown."""

    devices: Sequence[DeviceSummary]
    retained_messages: int


def retained_count(store: MqttStore) -> int:
    """Return the number of retained messages, or -1 if it is unknown until the runs are loaded."""
    table = store.retained
    return table.messages if table.is_loaded or not table.recent.rows else -1


def stored_devices(record: TopicRecord, changes: Sequence[MqttChanged]) -> TopicDevices:
    """Return what the state records of an unloaded topic say."""
    store, copies = MqttStore(retained=record.retained), record.compaction.owed
    for one in changes:
        store.restore(one)

    def stored_from(ordinal: int) -> int:
        copied = sum(one.messages for one in copies.runs if one.horizon > ordinal)
        return copied + record.gaps.count(max(ordinal, copies.below), store.routed_ordinal)

    view = Devices(record.name, store, stored_from, None)
    return TopicDevices([view.summary(*one) for one in view.backlogs()], retained_count(store))
