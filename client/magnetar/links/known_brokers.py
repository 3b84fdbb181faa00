"""Remembers the brokers of each site, and chooses one when those in the service URL fail.

A remembered broker is chosen only after it has responded to a probe. Probes run in the background,
so addresses that this client cannot reach do not use up the timeouts of its requests.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from copy import deepcopy
from dataclasses import dataclass
from typing import Final
from weakref import ref

from magnetar.links.service_url import ServiceUrl
from magnetar.links.site_brokers import SiteBrokers
from magnetar.runtime.clock import Clock
from magnetar.wire import broker_pb2 as pb

PATIENCE_S: Final = 0.25
"""How long after its start a probe or a refresh may hold up a request that has another way."""
CONCURRENT_PROBES: Final = 8
"""The number of a site's remembered brokers that are probed together. Others get a later turn."""
REFRESH_INTERVAL_S: Final = 15.0

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class _Probe:
    address: str
    started_s: float
    task: asyncio.Task[Exception | None]

    @property
    def succeeded(self) -> bool:
        return self.task.done() and not self.task.cancelled() and self.task.result() is None


@dataclass(slots=True)
class _Refresh:
    source: str = ""
    started_s: float = -math.inf
    task: asyncio.Task[None] | None = None
    timer: asyncio.TimerHandle | None = None


class KnownBrokers:
    """The brokers to which a client can send the requests that any broker of a site serves.

    Callers pass an address of the service URL to `route`, and report what happened at the address
    that they get. `probe` must raise unless a broker of the right cluster responds.
    """

    def __init__(
        self,
        url: ServiceUrl,
        clock: Clock,
        *,
        enabled: bool,
        is_connected: Callable[[str], bool],
        probe: Callable[[str], Awaitable[None]],
        list_brokers: Callable[[str], Awaitable[pb.HelloReply]],
    ) -> None:
        self._listed = frozenset(url.all_addresses)
        self._clock = clock
        self._is_connected = is_connected
        self._probe = probe
        self._list_brokers = list_brokers
        self._sites = [SiteBrokers(listed) for listed in url.sites] if enabled else []
        self._probes: dict[str, _Probe] = {}
        self._refreshes: dict[SiteBrokers, _Refresh] = {}

    def inherit(self, other: KnownBrokers) -> None:
        """Start with a copy of what `other` knows about the same sites."""
        self._sites = [deepcopy(one) for one in other._sites if one.listed.keys() == self._listed]

    def expected_cluster(self, address: str) -> str:
        """Return the cluster id that a remembered address must have, or "" for other addresses."""
        return next((one.cluster_id for one in self._sites if address in one.remembered), "")

    def learn(self, *, source: str, cluster_id: str, addresses: Sequence[str] = ()) -> None:
        """Record the cluster of the broker at `source`, and the brokers that it has named."""
        site = self._site_of(source)
        if site is None or not cluster_id:
            return
        site.identify(source, cluster_id)
        if cluster_id != site.cluster_id:
            return
        for address in addresses:
            if address and address not in self._listed:
                previous = self._site_of(address)
                if previous is not None and previous is not site:
                    previous.forget(address)
                site.remember(address)

    def failed(self, address: str) -> None:
        """Probe the address before it gets another request."""
        if site := self._site_of(address):
            site.failed(address, self._clock.monotonic_s())

    def responded(self, address: str) -> None:
        """Record that a broker has accepted a request, and ask it for its peers if that is due."""
        site = self._site_of(address)
        if site is None:
            return
        now_s = self._clock.monotonic_s()
        refresh = self._refreshes.setdefault(site, _Refresh())
        is_new_source = address != refresh.source and (
            address in site.remembered or not self._is_connected(refresh.source)
        )
        is_due = site.has_failed(address) or now_s - refresh.started_s >= REFRESH_INTERVAL_S
        site.responded(address, now_s)
        if site.cluster_id and (is_new_source or is_due):
            refresh.source = address
            self._start_refresh(site)

    async def until_refreshed(self, address: str) -> None:
        """Wait briefly for the list of peers, if the broker is being asked for it."""
        site = self._site_of(address)
        refresh = self._refreshes.get(site) if site else None
        if refresh and refresh.task and not refresh.task.done():
            await asyncio.wait([refresh.task], timeout=self._patience_s(refresh.started_s))

    async def route(self, listed: str) -> str:
        """Return the given address of the service URL, or another of its site if it is failing.

        Raises the error of the given address if no broker responds.
        """
        site = self._site_of(listed)
        if site is None or not site.remembered:
            return listed
        addresses = list(dict.fromkeys((listed, *site.listed)))
        for address in addresses:
            if not site.has_failed(address) and self._is_connected(address):
                return address
        if site.substitute and not self._is_connected(site.substitute):
            self.failed(site.substitute)
        now_s = self._clock.monotonic_s()
        if site.substitute:
            addresses = [one for one in addresses if not site.keeps_failing(one, now_s)]
        probes = [self._start_probe(one) for one in addresses]
        preferred = [one for one in probes if not site.keeps_failing(one.address, now_s)]
        await self._wait(preferred, required=(), briefly=preferred)
        return _responding(preferred) or site.substitute or await self._race(site, probes) or listed

    async def close(self) -> None:
        self._sites = []
        tasks: list[asyncio.Task[object]] = [one.task for one in self._probes.values()]
        for refresh in self._refreshes.values():
            if refresh.timer is not None:
                refresh.timer.cancel()
            if refresh.task is not None:
                tasks.append(refresh.task)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _site_of(self, address: str) -> SiteBrokers | None:
        return next((site for site in self._sites if address in site), None)

    async def _race(self, site: SiteBrokers, listed: Sequence[_Probe]) -> str:
        """Probe remembered brokers beside the listed ones, and return the first that responds."""
        candidates = site.candidates(self._clock.monotonic_s())[:CONCURRENT_PROBES]
        others = [self._start_probe(one) for one in candidates]
        promising = [one for one in others if not site.has_failed(one.address)]
        await self._wait([*listed, *others], required=listed, briefly=promising)
        if found := _responding(listed) or site.substitute:
            return found
        for probe in listed:
            if probe.task.done() and not probe.task.cancelled() and (error := probe.task.result()):
                raise error
        return ""

    async def _wait(
        self, probes: Sequence[_Probe], *, required: Sequence[_Probe], briefly: Sequence[_Probe]
    ) -> None:
        """Wait until a probe succeeds, or none is left that is worth the wait."""
        while not _responding(probes):
            timeout_s = None
            if all(one.task.done() for one in required):
                starts_s = [one.started_s for one in briefly if not one.task.done()]
                if not starts_s:
                    return
                timeout_s = self._patience_s(max(starts_s))
            done, _ = await asyncio.wait(
                [one.task for one in probes if not one.task.done()],
                timeout=timeout_s,
                return_when=asyncio.FIRST_COMPLETED,
            )
            if not done:
                return

    def _patience_s(self, started_s: float) -> float:
        return max(started_s + PATIENCE_S - self._clock.monotonic_s(), 0)

    def _start_probe(self, address: str) -> _Probe:
        if address not in self._probes:
            task = asyncio.create_task(self._run_probe(address), name=f"magnetar probe {address}")
            task.add_done_callback(lambda _: self._probes.pop(address))
            self._probes[address] = _Probe(
                address=address, started_s=self._clock.monotonic_s(), task=task
            )
        return self._probes[address]

    async def _run_probe(self, address: str) -> Exception | None:
        if self._site_of(address) is None:
            return None
        try:
            await self._probe(address)
        except Exception as error:
            _log.debug("the probe of %s failed: %s", address, error)
            self.failed(address)
            return error
        if site := self._site_of(address):
            if address in site.remembered:
                site.substitute = site.substitute or address
            elif site.substitute and not site.keeps_failing(address, self._clock.monotonic_s()):
                # A distant broker is preferred too, although no request waits for its probe.
                site.responded(address, self._clock.monotonic_s())
        return None

    def _start_refresh(self, site: SiteBrokers) -> None:
        refresh = self._refreshes[site]
        if refresh.task is None or refresh.task.done():
            if refresh.timer is not None:
                refresh.timer.cancel()
            refresh.started_s = self._clock.monotonic_s()
            refresh.task = asyncio.create_task(
                self._refresh(site), name="magnetar broker list", context=Context()
            )

    async def _refresh(self, site: SiteBrokers) -> None:
        refresh = self._refreshes[site]
        source = refresh.source if refresh.source in site.listed else next(iter(site.listed))
        try:
            source = await self.route(source)
            hello = await self._list_brokers(source)
        except Exception as error:
            _log.debug("cannot list the brokers at %s: %s", source, error)
            self.failed(source)
        else:
            self.learn(source=source, cluster_id=hello.cluster_id, addresses=hello.broker_addresses)
            if not hello.broker_addresses:
                return  # an idle client must not keep presenting a password that has become wrong
            now_s = self._clock.monotonic_s()
            if source in site:
                site.mark_missing(running=hello.broker_addresses, now_s=now_s)
                site.responded(source, now_s)
        # The timer must not keep alive a client that its program has dropped.
        refresh.timer = asyncio.get_running_loop().call_later(
            REFRESH_INTERVAL_S, _refresh_if_used, ref(self), site
        )


def _refresh_if_used(reference: ref[KnownBrokers], site: SiteBrokers) -> None:
    if brokers := reference():
        brokers._start_refresh(site)


def _responding(probes: Sequence[_Probe]) -> str:
    return next((one.address for one in probes if one.succeeded), "")
