"""The virtual host and the connections of one run against one server."""

import asyncio
import secrets
import time
from contextlib import suppress
from copy import deepcopy
from typing import Any

import aiohttp

from broker.protocols.amqp.methods import Method
from tests.differential.rabbitmq.peer import COUNTING, WORK, Closed, Peer
from tests.differential.subject import Observation, Server

POLL_S = 0.01
QUIET_POLLS = 4
"""Without a hint, a step has ended when nothing has changed in this many polls."""
PATIENCE_S = 3.0
"""How long nothing must change before an observation counts that differs from its hint."""
MAX_POLLS = 5_000
COUNTER = "counter"


def counts_in(declared: list[Any]) -> Observation:
    return {"ready": declared[1], "consumers": declared[2]}


class Session:
    """One run, in a virtual host of its own."""

    def __init__(self, server: Server, http: aiohttp.ClientSession) -> None:
        self.server = server
        self.host = f"r{secrets.token_hex(4)}"
        self.queues: dict[str, str] = {}
        """The queues that may exist, each with a client that may count it."""
        self.pause_s = 0.0
        """The time that each step gives to timers."""
        self.matching_polls = 1
        """A step has ended when this many further polls agree with its hint."""
        self._http = http
        self._peers: dict[str, Peer] = {}
        self._all_peers: list[tuple[str, Peer]] = []
        self._patience_s = PATIENCE_S

    async def peer(self, name: str) -> Peer:
        """Return a client with an open channel, which connects again if it has to."""
        if name not in self._peers or not self._peers[name].is_alive:
            self._peers[name] = await Peer.connect(self.server, self.host)
            self._all_peers.append((name, self._peers[name]))
        await self._peers[name].open_channel()
        return self._peers[name]

    async def request(self, verb: str, path: str, body: Any = None) -> int:
        """Call the management API, and return the status."""
        url = f"http://{self.server.address.host}:{self.server.http_port}/api/{path}"
        async with self._http.request(verb, url, json=body) as response:
            await response.read()
            return response.status

    async def close(self) -> None:
        for _, peer in self._all_peers:
            peer.abort()
        await self.request("DELETE", f"vhosts/{self.host}")

    async def observe(self, response: dict[str, Any], hint: Observation) -> Observation:
        """Return the step's response with all that has followed, once nothing more follows."""
        if self.pause_s:
            await self.server.let_pass(self.pause_s)
        seen, quiet_polls, changed_s = None, 0, 0.0
        for _ in range(MAX_POLLS):
            before, seen = seen, response | await self._look()
            quiet_polls += 1
            if seen != before:
                quiet_polls, changed_s = 0, time.monotonic()
            if hint is None:
                if quiet_polls >= QUIET_POLLS and not self._waits_for_confirms():
                    break
            elif seen == hint:
                if quiet_polls >= self.matching_polls:
                    break
            elif quiet_polls >= QUIET_POLLS and time.monotonic() > changed_s + self._patience_s:
                self._patience_s *= 0.7  # after a difference, most steps may differ
                break
            await asyncio.sleep(POLL_S * min(1 + quiet_polls, 10))
        for _, peer in self._all_peers:
            peer.events.clear()
        self._all_peers = [one for one in self._all_peers if one[1].is_alive]
        return seen

    def _waits_for_confirms(self) -> bool:
        return any(one.is_alive and one.unconfirmed for one in self._peers.values())

    async def _look(self) -> dict[str, Any]:
        await self._synchronize()
        depths = {name: await self._depth(name) for name in sorted(self.queues)}
        await self._synchronize()
        events: dict[str, Any] = {}
        for name, peer in self._all_peers:
            events |= {f"{name} {kind}": deepcopy(one) for kind, one in peer.events.items()}
        return events | {"queues": {name: one for name, one in depths.items() if one}}

    async def _synchronize(self) -> None:
        """Wait until the server has handled what each client has sent."""

        async def call(peer: Peer) -> None:
            flags = True, False, False, False, False
            with suppress(Closed):
                await peer.call(Method.EXCHANGE_DECLARE, 0, "amq.direct", "direct", *flags, b"")

        peers = (x for x in self._peers.values() if x.is_alive and x.is_reading.is_set())
        await asyncio.gather(*(call(one) for one in peers if WORK in one.channels))

    async def _depth(self, queue: str) -> Observation:
        peer = self._peers.get(self.queues[queue])
        if peer is None or not peer.is_alive or not peer.is_reading.is_set():
            peer = await self.peer(COUNTER)
        flags = True, False, False, False, False
        try:
            found = await peer.call(Method.QUEUE_DECLARE, 0, queue, *flags, b"", channel=COUNTING)
        except Closed as error:
            if error.args != (404,):
                return {"error": error.args[0]}
            del self.queues[queue]
            return None
        return counts_in(found)
