"""Lets one server of the cluster restart at a time, and only when the others can spare it."""

import asyncio
import secrets
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import aiohttp

from broker.service.monitoring.ledger_census import LedgerGroups
from ledger.repair.roster import Roster
from magnetar.errors import AlreadyExists, NotFound
from magnetar.runtime.network import Address
from metadata import paths
from metadata.bookies import BookieRegistration, BookieRepository
from metadata.brokers import BrokerRegistration, BrokerRepository, hand_off_targets
from metadata.cas import delete_settled
from metadata.ledgers import LedgerRepository, LedgerState
from metadata.records import decode_field, encode_record
from metadata.store import MetadataStore
from tenants.resolver import PolicyResolver

PROBE_LIMIT_S: Final = 5.0

Registration = BrokerRegistration | BookieRegistration
Probe = Callable[[Address], Awaitable[str]]
"""Returns why the server with this HTTP address is not ready, or else ""."""


async def ask_readiness(address: Address) -> str:
    url, limit = f"http://{address}/readyz", aiohttp.ClientTimeout(PROBE_LIMIT_S)
    try:
        async with aiohttp.ClientSession(timeout=limit) as http, http.get(url) as response:
            return "" if response.ok else f"is {(await response.text()).strip()}"
    except aiohttp.ClientError, TimeoutError:
        return f"does not respond at {url}"


class Turns:
    """One upgrade's view of the cluster. Its methods raise MetadataError.

    A method `why_...` returns a reason to wait, or else "".
    """

    def __init__(self, store: MetadataStore, probe: Probe = ask_readiness) -> None:
        self._store = store
        self._probe = probe
        self._claim = encode_record({"host": socket.gethostname(), "id": secrets.token_hex(8)})
        self._resolver = PolicyResolver(store)

    async def why_not_my_turn(self, kind: str, name: str, *, force: bool = False) -> str:
        """Take the turn to restart a server, unless there is a reason to wait.

        An upgrade does not keep the turn while it waits, because another one may bring the repair.
        """
        try:
            await self._store.create(paths.RUNNING_UPGRADE, self._claim, ephemeral=True)
        except AlreadyExists:
            if (holder := await self._holder()) != self._claim:
                host = decode_field("upgrade", holder, "host", str) if holder else "another host"
                return f"the upgrade of {host} is restarting a server"
        why_needed = self._why_broker_is_needed if kind == "broker" else self._why_bookie_is_needed
        if not force and (reason := await why_needed(name)):
            await self.end_turn()
            return reason
        return "" if await self._holder() == self._claim else "the metadata session has expired"

    async def end_turn(self) -> None:
        if await self._holder() == self._claim:
            with suppress(NotFound):
                await delete_settled(self._store, paths.RUNNING_UPGRADE)

    async def registration(self, kind: str, name: str) -> Registration | None:
        if kind == "broker":
            brokers = await BrokerRepository(self._store).list()
            return next((broker for broker in brokers if broker.broker_id == name), None)
        bookies = await BookieRepository(self._store).list()
        return next((bookie for bookie in bookies if bookie.bookie_id == name), None)

    async def why_not_ready(self, server: Registration | None) -> str:
        """Ask the server itself, because a killed one stays registered until its session ends."""
        if server is None:
            return "is not registered"
        return "" if server.admin_address is None else await self._probe(server.admin_address)

    async def _holder(self) -> bytes:
        try:
            return (await self._store.get(paths.RUNNING_UPGRADE)).value
        except NotFound:
            return b""

    async def _why_broker_is_needed(self, name: str) -> str:
        reason = "no other broker can take its topics"
        for other in hand_off_targets(await BrokerRepository(self._store).list()):
            if other.broker_id != name:
                if not (problem := await self.why_not_ready(other)):
                    return ""
                reason = f"broker {other.broker_id} {problem}"
        return reason

    async def _why_bookie_is_needed(self, name: str) -> str:
        bookies = BookieRepository(self._store)
        running = {bookie.bookie_id: bookie for bookie in await bookies.list()}
        roster = Roster(running, leaving=frozenset(await bookies.leaving()))
        down = {*await bookies.known()} - {*running, name}
        if down and down <= roster.leaving:
            ledgers = (await LedgerGroups().read(LedgerRepository(self._store))).counts(roster)
            down = {bookie_id for bookie_id in down if ledgers.by_bookie[bookie_id]}
        if down:
            return f"bookie {min(down - roster.leaving or down)} is down; start or decommission it"
        others = [bookie for bookie in running.values() if bookie.bookie_id != name]
        problems = await asyncio.gather(*map(self.why_not_ready, others))
        for other, problem in zip(others, problems, strict=True):
            if problem or other.limbo:
                return f"bookie {other.bookie_id} {problem or 'is refilling its lost data'}"
        for broker in await BrokerRepository(self._store).list():
            if missed := {*broker.unreachable_bookies} - {name}:
                return f"broker {broker.broker_id} cannot connect to bookie {min(missed)}"
        if name not in roster.writable:
            return ""
        left, staying = len(roster.writable) - 1, len({*running} - roster.leaving) - 1
        ack_quorum = (await self._resolver.of_cluster()).ack_quorum
        if ack_quorum <= left < staying:
            # A topic's own quorum counts only if it is met once the read-only bookies are writable.
            async for ledger in LedgerRepository(self._store).read_all():
                if ledger.state is LedgerState.OPEN and ledger.ack_quorum <= staying:
                    ack_quorum = max(ack_quorum, ledger.ack_quorum)
        if left < ack_quorum:
            return f"too few other bookies are writable: {left}, and ack_quorum is {ack_quorum}"
        return ""
