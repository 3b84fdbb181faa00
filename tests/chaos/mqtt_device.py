"""A paho client with a persistent session, which goes to the next broker when it loses one."""

import select
import time
from contextlib import suppress
from itertools import cycle

from paho.mqtt import client as paho

from server.local.ports import LOOPBACK
from tests.support.waiting import eventually_blocking

POLL_S = 0.05


def loop(client: paho.Client) -> int:
    """Replace paho's `loop`, which fails with a file descriptor above 1023. Return its error."""
    ready = select.poll()
    ready.register(client.socket(), select.POLLIN | (select.POLLOUT if client.want_write() else 0))
    ready.poll(1000 * POLL_S)
    return client.loop_read() or client.loop_write() or client.loop_misc()


class Device:
    """It works only inside `poll`, which one thread must keep calling."""

    def __init__(self, ports, client_id: str) -> None:
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, clean_session=False)
        self.client.on_message = lambda _client, _data, one: self.messages.append(one)
        self.client.on_connect = self._connected
        self.client.on_subscribe = lambda *_: setattr(self, "is_subscribed", True)
        self.messages, self.is_subscribed = [], False
        self.sessions: list[tuple[int, bool]] = []
        """The port of each accepted connection, and whether the session was present."""
        self._ports = cycle(ports)

    def _connected(self, client, _data, flags, reason, _properties) -> None:
        if not reason.is_failure:
            self.sessions.append((client.port, flags.session_present))

    def poll(self) -> None:
        if self.client.socket() is None or loop(self.client):
            time.sleep(POLL_S)
            self._keep_released()
            with suppress(OSError):
                self.client.connect(LOOPBACK, next(self._ports))

    def _keep_released(self) -> None:
        """After a failed attempt to connect, paho would send PUBLISH again instead of PUBREL."""
        for message in self.client._out_messages.values():
            if message.state == paho.mqtt_ms_resend_pubrel:
                message.state = paho.mqtt_ms_wait_for_pubcomp

    def until(self, condition, limit_s: float = 180) -> None:
        eventually_blocking(condition, timeout_s=limit_s, pause_s=0, between=self.poll)

    def subscribe(self, topic_filter: str, qos: int) -> None:
        self.until(lambda: self.sessions)
        self.client.subscribe(topic_filter, qos)
        self.until(lambda: self.is_subscribed)

    def publish(self, topic: str, *payloads: bytes, qos: int) -> None:
        """Wait until all are acknowledged. paho repeats them after a reconnection."""
        self.until(self.client.is_connected)
        waiting = set()
        self.client.on_publish = lambda _client, _data, mid, *_: waiting.discard(mid)
        waiting.update(self.client.publish(topic, one, qos).mid for one in payloads)
        self.until(lambda: not waiting)

    def close(self) -> None:
        self.client.disconnect()
