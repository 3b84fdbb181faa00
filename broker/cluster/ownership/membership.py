"""Registers this broker in the cluster, and makes sure that no other broker has its id.

A second broker with the same id must not replace the first broker's registration. A restarted
broker, however, may replace its own old registration before the old session has expired. A
registration counts as the broker's own if it has the same address and machine.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Mapping
from random import Random
from typing import Any, Final

from broker.api.requests import NotServing
from broker.cluster.ownership.ownership import Probe, ProbeResult
from broker.settings import BrokerSettings
from magnetar import __version__
from magnetar.errors import MetadataError, NotFound, ResourceInUse
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address
from metadata.brokers import HTTP, BrokerRegistration, BrokerRepository
from metadata.store import MetadataStore, SessionState

ID_WAIT_SESSIONS: Final = 2.0
"""The number of session timeouts to wait for another broker with the same id to disappear."""
POLL_INTERVAL_S: Final = 0.25
RETRY_S: Final = 0.2

_log = logging.getLogger(__name__)


class Membership:
    """This broker's registration in the cluster.

    `registration` is None while the broker is not registered. `on_replaced` is called when another
    broker has taken its id.
    """

    def __init__(
        self,
        store: MetadataStore,
        probe: Probe,
        clock: Clock,
        random: Random,
        settings: BrokerSettings,
        address: Address,
        more_addresses: Mapping[str, Address],
        on_replaced: Callable[[ResourceInUse], None],
    ) -> None:
        self._store = store
        self._probe = probe
        self._clock = clock
        self._random = random
        self._settings = settings
        self.address = address
        self._more_addresses = dict(more_addresses)
        self._admin_address = self._more_addresses.pop(HTTP, None)
        self._on_replaced = on_replaced
        self.brokers = BrokerRepository(store)
        self.registration: BrokerRegistration | None = None
        self.stopping = False
        """True once the broker has begun to stop, or another broker has taken its id."""
        self.draining = False
        """Whether the broker is draining, that is, moving all its topics to other brokers.

        The flag is kept when the broker reconnects to the metadata store. A restart clears it.
        """
        self.on_draining: Callable[[], None] = lambda: None
        """Called when the broker begins to drain."""
        self._unreachable_bookies: tuple[str, ...] = ()
        self._changing = asyncio.Lock()
        self.task: asyncio.Task[None] | None = None
        """The task that registers this broker again, or checks whether its id was taken."""

    @property
    def serving(self) -> bool:
        """Whether the broker is registered and is not stopping."""
        return self.registration is not None and not self.stopping

    def check_serving(self) -> None:
        """Raise NotServing unless the broker is serving."""
        if not self.serving:
            raise NotServing("this broker is joining or leaving the cluster; try another")

    def me(self) -> BrokerRegistration:
        """Return the current registration. Raises NotServing if there is none."""
        if self.registration is None:
            raise NotServing("this broker has no metadata session; try another broker")
        return self.registration

    async def join(self) -> None:
        """Register this broker in the cluster.

        Each registration gets a new random id, called its incarnation. Raises ResourceInUse if a
        live broker has the same broker id.
        """
        registration = BrokerRegistration(
            self._settings.broker_id,
            f"{self._random.getrandbits(64):016x}",
            self.address,
            self._admin_address,
            machine=self._settings.machine,
            draining=self.draining,
            more_addresses=self._more_addresses,
            listeners=self._settings.listeners,
            unreachable_bookies=self._unreachable_bookies,
            release=__version__,
        )
        await self._wait_for_id(registration)
        await self.brokers.register(registration)
        self.registration = registration

    async def set_draining(self, draining: bool) -> None:
        """Set the draining flag in the registration. Raises NotServing or MetadataError."""
        async with self._changing:
            await self.brokers.set_draining(self.me(), draining)
        has_begun, self.draining = draining and not self.draining, draining
        if has_begun:
            self.on_draining()

    async def set_unreachable_bookies(self, bookies: tuple[str, ...]) -> None:
        """Publish the bookies that this broker cannot reach, for `cluster health`.

        Raises NotServing or MetadataError.
        """
        async with self._changing:
            await self.brokers.set_unreachable_bookies(self.me(), bookies)
        self._unreachable_bookies = bookies

    def session_changed(self, state: SessionState) -> None:
        """Drop the registration when the metadata session is lost, and register again in a new
        session.
        """
        if state is SessionState.LOST:
            self.registration = None
        elif state is SessionState.CONNECTED and self.registration is None:
            self._begin(self._join_again, "register")

    def check_registration(self, seen: BrokerRegistration | None) -> None:
        """Check whether another broker has taken this broker's id.

        `seen` is the cached registration for that id. The cache may be stale, so a mismatch is
        confirmed by reading the metadata store.
        """
        mine = self.registration
        if seen is not None and mine is not None and seen.incarnation != mine.incarnation:
            self._begin(self._leave_if_replaced, "replaced")

    def _begin(self, work: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        if self.task is None or self.task.done():
            self.task = asyncio.get_running_loop().create_task(work(), name=name)

    async def _join_again(self) -> None:
        while self.registration is None:
            try:
                await self.join()
            except MetadataError as error:
                _log.warning("cannot register, trying again: %s", error)
                await self._clock.sleep(RETRY_S)
            except ResourceInUse as error:
                self._on_replaced(error)
                return

    async def _leave_if_replaced(self) -> None:
        with contextlib.suppress(MetadataError):
            current = await self.brokers.get(self._settings.broker_id)
            mine = self.registration
            if mine is not None and current.incarnation != mine.incarnation:
                self._on_replaced(
                    ResourceInUse(
                        f"the broker at {current.address} took over the id {current.broker_id};"
                        " unless it replaces this broker, start one of them with another --id"
                    )
                )

    async def _wait_for_id(self, mine: BrokerRegistration) -> None:
        """Wait until no other broker holds this broker's id.

        A dead broker holds its id until its metadata session ends.
        """
        timeout_s = ID_WAIT_SESSIONS * self._store.session_timeout_s
        give_up_s = self._clock.monotonic_s() + timeout_s
        logged = False
        while (holder := await self._other_holder(mine)) is not None:
            if self._clock.monotonic_s() >= give_up_s:
                raise ResourceInUse(
                    f"the broker at {holder.address} already uses the id {mine.broker_id}; start"
                    " this one with another --id"
                )
            if not logged:
                _log.warning(
                    "a broker at %s has the id %s; waiting up to %g s for its session to end",
                    holder.address,
                    mine.broker_id,
                    timeout_s,
                )
                logged = True
            await self._clock.sleep(POLL_INTERVAL_S)

    async def _other_holder(self, mine: BrokerRegistration) -> BrokerRegistration | None:
        """Return the other broker that holds the id, or None if there is none or it has stopped."""
        try:
            found = await self.brokers.get(mine.broker_id)
        except NotFound:
            return None
        if found.address == mine.address:
            same_machine = found.machine == mine.machine or not (found.machine and mine.machine)
            return None if same_machine else found
        timeout_s = self._settings.limits.probe_timeout_s
        refused = await self._probe.probe(found.address, timeout_s) is ProbeResult.REFUSED
        return None if refused else found
