"""MQTT, with paho. One thread drives all clients of a row."""

import selectors
import socket
from functools import partial
from typing import Final

from paho.mqtt.client import CallbackAPIVersion, Client

from bench.features.sdk_sending import AWAIT
from bench.features.trial import HOST, KB, MB, Row, Setup, Trial, body


class _Clients:
    """A publisher and its subscribers, which count what they receive in the trial."""

    def __init__(self, trial: Trial, *, is_persistent: bool) -> None:
        self._trial, self._is_persistent = trial, is_persistent
        self._selector = selectors.DefaultSelector()
        self.publisher = self._connect("publisher")

    def _connect(self, name: str) -> Client:
        name = f"{self._trial.topic}-{name}"
        client = Client(CallbackAPIVersion.VERSION2, name, clean_session=not self._is_persistent)
        client.max_inflight_messages_set(1_000)
        client.on_message = client.on_subscribe = self._count
        client.connect(HOST, self._trial.servers.ports["mqtt"])
        client.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._selector.register(client.socket(), selectors.EVENT_READ, client)
        return client

    def _count(self, *_: object) -> None:
        self._trial.count += 1

    def subscribe(self, filters: list[str], qos: int) -> None:
        for number, one in enumerate(filters):
            self._connect(str(number)).subscribe(one, qos)
        self.run_until(len(filters))

    def run_until(self, count: int) -> None:
        while self._trial.count < count:
            if self.publisher.want_write():
                self.publisher.loop_write()
            for key, _ in self._selector.select(0 if self.publisher.want_write() else 0.1):
                key.data.loop_read()
                if key.data.want_write():
                    key.data.loop_write()


def relay(
    trial: Trial,
    qos: int = 1,
    copies: int = 1,
    devices: int = 0,
    window: int = 100,
    size_bytes: int = KB,
    *,
    retains: bool = False,
    is_persistent: bool = False,
) -> None:
    """Publish to `copies` subscribers of everything, or to `devices` with a filter each."""
    clients, root, sent = _Clients(trial, is_persistent=is_persistent), trial.topic, 0
    own_filters = [f"{root}/+/{number}/#" for number in range(devices)]
    clients.subscribe(own_filters or [f"{root}/#"] * copies, qos)
    with trial.timed():
        while trial.goes_on():
            topic = f"{root}/site/{sent % (devices or 1_000)}/state"
            clients.publisher.publish(topic, body(sent, size_bytes), qos, retains)
            sent += 1
            clients.run_until((sent - window) * copies + 1)
        clients.run_until(sent * copies)
        trial.count *= size_bytes // KB


_row: Final = partial(Row, peer=Setup.MOSQUITTO)
QOS1: Final = "mqtt-qos1"
ROWS: Final = (
    _row(QOS1, None, relay, seconds=1),
    _row("mqtt-qos0", QOS1, partial(relay, qos=0)),
    _row("mqtt-qos2", QOS1, partial(relay, qos=2), seconds=1),
    _row("mqtt-retain", QOS1, partial(relay, retains=True)),
    _row("mqtt-persistent", QOS1, partial(relay, is_persistent=True)),
    _row("mqtt-fan-out-100", QOS1, partial(relay, copies=100, window=10), "delivery"),
    _row("mqtt-wildcards-200", QOS1, partial(relay, devices=200)),
    _row("mqtt-1mb", QOS1, partial(relay, size_bytes=MB, window=2), "KB"),
    _row("mqtt-qos0-single", AWAIT, partial(relay, qos=0, window=1)),
)
