"""Decides which broker serves a topic.

The owner named in the topic's record serves the topic as long as that broker stays registered. This
decision only routes clients. Safety comes from ledger fencing and compare-and-set on the record.

A client may report in a lookup that it cannot reach the owner. This broker then probes the owner
itself, so that one client's bad network cannot move a topic. If the owner responds, this broker
relays the client's streams to the owner. Otherwise the topic is taken over, by the broker that
hashing selects among the others, so that they share the work. If that broker does not respond, this
one takes the topic. One failed probe counts for all topics of that owner, and takeovers above the
rate limit wait for a later wave.

Brokers report an unreachable owner in the same way, and `for_lookup` decides every takeover.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from hashlib import blake2b
from typing import Final, Protocol

from broker.cluster.ownership.placement import Placement
from broker.cluster.ownership.takeover_limiter import TakeoverLimiter
from broker.settings import BrokerLimits
from magnetar.concurrency.batched_calls import BatchedCalls
from magnetar.concurrency.shared_calls import SharedCalls
from magnetar.errors import ConnectionFailed, MagnetarError, NotFound, NotOwner
from magnetar.runtime.clock import Clock
from magnetar.runtime.network import Address
from metadata.brokers import BrokerDirectory, BrokerRegistration, BrokerRepository, not_draining
from metadata.topics import Owner

_log = logging.getLogger(__name__)


class ProbeResult(Enum):
    """The result of connecting to another broker's port."""

    ALIVE = "alive"
    REFUSED = "refused"
    SILENT = "silent"


class Probe(Protocol):
    """Checks whether another broker responds."""

    async def probe(self, address: Address, timeout_s: float) -> ProbeResult:
        """Connect to a broker and wait `timeout_s` for a sign of life. A busy broker is ALIVE."""

    async def is_ready(self, address: Address, timeout_s: float) -> bool:
        """Return whether the broker reports that it is serving and can reach the metadata store."""


class Verdict(Enum):
    """The way in which a topic is served: by this broker, by another, or through a relay."""

    HERE = "here"
    ELSEWHERE = "elsewhere"
    RELAY = "relay"


@dataclass(frozen=True, slots=True)
class OwnerDecision:
    """The outcome of deciding which broker serves a topic.

    `former` is the previous owner, if this broker takes the topic from a broker that is still
    registered. `hold_back` is true if that broker may still be delivering messages. Subscriptions
    that must not be served by two brokers at once then pause, until that broker is gone or a
    session timeout has passed.
    """

    verdict: Verdict
    broker: BrokerRegistration | None = None
    former: Owner | None = None
    hold_back: bool = False
    wait_for_wave: Callable[[], Awaitable[None]] | None = None
    """What the load must await first. It raises NotOwner if `former` responds again."""
    loading: bool = False
    """Whether `broker` has just agreed to take the topic over."""
    expects_appends: bool = False
    """Whether the topic is new, or its last owner was writing it."""


HERE = OwnerDecision(Verdict.HERE)
DELEGATION_TIMEOUT_S: Final = 1.0
"""Shorter than a client's timeout for a lookup, so that this broker can still take the topic."""
MAX_DELEGATED_TOPICS: Final = 128
"""The limit of one request to take topics over."""
PROBE_KEPT_S: Final = 1.0
"""How long the result of a probe is reused."""
MAX_PROBES_PER_S: Final = 50
"""The rate of probes above which `refuses_connections` repeats none before `PROBE_KEPT_S`."""
REFUSAL_TIMEOUT_S: Final = 0.3
"""How long `refuses_connections` waits for a probe. A refusal takes one round trip."""
UNREACHABLE_AFTER_SESSIONS: Final = 2
"""A broker that stays registered while it fails probes for this many session timeouts is alive."""

Delegate = Callable[[BrokerRegistration, Sequence[str], str], Awaitable[list[str]]]
"""Asks a broker to take topics over from the owner at an address. Returns the accepted ones."""


@dataclass(frozen=True, slots=True)
class _Probed:
    """The last probe of a broker."""

    result: ProbeResult
    at_s: float
    since_s: float
    """When the probes began to have this result."""
    is_unreachable: bool
    """Whether they have failed for longer than a dead broker stays registered."""
    allows_takeovers: bool = False
    """Whether the probe has confirmed a report that the broker is unreachable."""


def preferred(topic: str, brokers: tuple[BrokerRegistration, ...]) -> BrokerRegistration | None:
    """Choose the broker for an unowned topic by rendezvous hashing.

    All brokers make the same choice, and few topics move when a broker joins or leaves.
    """
    return max(
        not_draining(brokers),
        key=lambda one: (_blake2(f"{one.broker_id}\n{topic}".encode()), one.broker_id),
        default=None,
    )


def _blake2(data: bytes) -> int:
    """Return a 64-bit hash. Unlike CRC32, it spreads similar names evenly over the brokers."""
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "big")


class Ownership:
    """Decides which broker serves a persistent topic. It does not change topic records."""

    def __init__(
        self,
        me: Callable[[], BrokerRegistration],
        brokers: BrokerRepository,
        directory: BrokerDirectory,
        placement: Placement,
        probe: Probe,
        delegate: Delegate,
        clock: Clock,
        limits: BrokerLimits,
        session_timeout_s: Callable[[], float],
    ) -> None:
        self._me = me
        self._session_timeout_s = session_timeout_s
        self._delegate = delegate
        self._delegations = BatchedCalls(
            self._send_delegation, clock.sleep, max_requests=MAX_DELEGATED_TOPICS
        )
        self._clock = clock
        self._skipped_until_s: dict[str, float] = {}
        """The brokers that have recently failed a request to take a topic over."""
        self._ended_incarnation: str | None = None
        """The registration that was last found to be gone. It can never return."""
        self._brokers = brokers
        self._directory = directory
        self._placement = placement
        self._probe = probe
        self._probes: SharedCalls[str, ProbeResult] = SharedCalls()
        self._last_probes: dict[str, _Probed] = {}
        """The last probe of each registered broker, by incarnation."""
        self._probes_paid_s = 0.0
        """When the probes so far would have ended, at `MAX_PROBES_PER_S`."""
        self._limits = limits
        self._limiter = TakeoverLimiter(limits, clock)
        self.takeovers_total = 0

    def registration_of(self, owner: Owner | None) -> BrokerRegistration | None:
        """Return the owner's registration if the cached broker list has it. This does no I/O."""
        if owner is None or (cached := self._directory.get(owner.broker_id)) is None:
            return None
        return cached if cached.incarnation == owner.incarnation else None

    async def next_owner(
        self, topic: str, port: str = "", without: Collection[str] = ()
    ) -> BrokerRegistration | None:
        """Return the broker that placement and hashing select for a topic that needs an owner.

        Brokers that serve the protocol `port` are preferred. The ids in `without` are left out.
        """
        allowed = await self._placement.brokers_for(topic)
        others = tuple(one for one in allowed if one.broker_id not in without)
        serving = tuple(one for one in others if port in one.more_addresses)
        return preferred(topic, serving or others)

    async def owner_alive(self, owner: Owner) -> BrokerRegistration | None:
        """Return the owner's registration, or None if that broker has stopped or registered anew.

        An owner that is missing from the cached broker list is looked up in the metadata store,
        because the cache may lag.
        """
        if (cached := self.registration_of(owner)) is not None:
            return cached
        if owner.incarnation == self._ended_incarnation:
            return None
        try:
            current = await self._brokers.get(owner.broker_id)
        except NotFound:
            self._ended_incarnation = owner.incarnation
            return None
        return current if current.incarnation == owner.incarnation else None

    async def for_opening(self, owner: Owner | None) -> OwnerDecision:
        """Decide which broker serves a topic that a client is opening on this broker.

        If the topic's owner is another live broker, the owner serves the topic. Otherwise this
        broker serves it.
        """
        if owner is None or self._is_me(owner):
            return HERE
        alive = await self.owner_alive(owner)
        return HERE if alive is None else OwnerDecision(Verdict.ELSEWHERE, alive)

    async def for_lookup(
        self,
        topic: str,
        owner: Owner | None,
        unreachable_address: str,
        *,
        delegated: bool = False,
        port: str = "",
    ) -> OwnerDecision:
        """Decide where a client that looks up the topic should go.

        `unreachable_address` is an address to which the client failed to connect, or "".
        `delegated` is true if another broker asks this one to take the topic over. For `port`, see
        `next_owner`.
        """
        if owner is not None and self._is_me(owner):
            return HERE
        target = None if owner is None else await self.owner_alive(owner)
        owned = target is not None
        if target is None:
            target = await self.next_owner(topic, port)
            if delegated or target is None or target.broker_id == self._me().broker_id:
                return HERE
        if str(target.address) != unreachable_address:
            return OwnerDecision(Verdict.ELSEWHERE, target)
        result = await self._check_report(target)
        if owner is None or not owned:
            return HERE
        if result is ProbeResult.ALIVE:
            return OwnerDecision(Verdict.RELAY, target)
        # The successor probes the owner again, which must fit into the timeout.
        fits = (
            result is ProbeResult.REFUSED or self._limits.probe_timeout_s < DELEGATION_TIMEOUT_S / 2
        )
        if fits and not delegated and (taker := await self._hand_to_successor(topic, target, port)):
            return OwnerDecision(Verdict.ELSEWHERE, taker, loading=True)
        start_s = self._limiter.schedule(topic, owner, max_wait_s=self._session_timeout_s())
        if start_s is None:
            return OwnerDecision(Verdict.ELSEWHERE, target)
        is_due = start_s <= self._clock.monotonic_s()
        return OwnerDecision(
            Verdict.HERE,
            former=owner,
            hold_back=result is ProbeResult.SILENT,
            wait_for_wave=None if is_due else partial(self._wait_for_wave, owner, start_s),
        )

    async def _wait_for_wave(self, former: Owner, start_s: float) -> None:
        """Wait until `start_s`, or until the former owner's session has ended."""
        while (broker := await self.owner_alive(former)) is not None:
            left_s = start_s - self._clock.monotonic_s()
            await self._clock.sleep(min(max(left_s, 0), PROBE_KEPT_S))
            if left_s <= PROBE_KEPT_S:
                if await self._check_report(broker) is ProbeResult.ALIVE:
                    raise NotOwner(f"{broker.address} responds again; look the topic up again")
                return

    async def _check_report(self, broker: BrokerRegistration) -> ProbeResult:
        """Probe a broker that was reported as unreachable, unless that has just been confirmed."""
        last = self._recent_probe(broker)
        if last is not None and last.allows_takeovers:
            return last.result
        result = await self.probe(broker)
        if result is not ProbeResult.ALIVE:
            last = self._last_probes[broker.incarnation]
            self._last_probes[broker.incarnation] = replace(last, allows_takeovers=True)
        return result

    def _recent_probe(self, broker: BrokerRegistration) -> _Probed | None:
        last = self._last_probes.get(broker.incarnation)
        return last if last and self._clock.monotonic_s() - last.at_s < PROBE_KEPT_S else None

    async def probe(self, broker: BrokerRegistration) -> ProbeResult:
        """Probe a broker now. Concurrent callers share one probe."""
        probe = partial(self._send_probe, broker.address)
        return self._remember(broker, await self._probes.join(broker.incarnation, probe))

    async def _send_probe(self, address: Address) -> ProbeResult:
        now_s = self._clock.monotonic_s()
        paid_s = max(self._probes_paid_s, now_s) + 1 / MAX_PROBES_PER_S
        self._probes_paid_s = min(paid_s, now_s + 2 * PROBE_KEPT_S)
        return await self._probe.probe(address, self._limits.probe_timeout_s)

    async def refuses_connections(
        self, broker: BrokerRegistration, *, probe: bool, since_s: float | None = None
    ) -> bool:
        """Return whether another broker seems dead because nothing listens at its address.

        A slow broker never does, nor one that `is_alive_but_unreachable`. This probes at most once
        per `PROBE_KEPT_S`. If `probe` is false, it does so only to confirm an earlier refusal.

        `since_s` is when a client asked, perhaps because the broker has just died. A probe that it
        passed before then is repeated, within `MAX_PROBES_PER_S`.
        """
        last, now_s = self._last_probes.get(broker.incarnation), self._clock.monotonic_s()
        result = ProbeResult.ALIVE if last is None else last.result
        is_old = last is None or now_s - last.at_s >= PROBE_KEPT_S
        if last is not None and since_s is not None and result is ProbeResult.ALIVE:
            is_old |= last.at_s < since_s and self._probes_paid_s < now_s + PROBE_KEPT_S
        if is_old and (probe or result is ProbeResult.REFUSED):
            try:
                async with asyncio.timeout(REFUSAL_TIMEOUT_S):
                    result = await self.probe(broker)
            except TimeoutError:
                result = self._remember(broker, ProbeResult.SILENT)
        return result is ProbeResult.REFUSED and not self.is_alive_but_unreachable(broker)

    def is_alive_but_unreachable(self, broker: BrokerRegistration) -> bool:
        """Return whether a broker has failed probes for longer than a dead one stays registered.

        The fault is then in its address, its certificate or the network. It may be unable to reach
        this broker too, so the two would take each other's topics for ever.
        """
        last = self._last_probes.get(broker.incarnation)
        return last is not None and last.is_unreachable

    def _remember(self, broker: BrokerRegistration, result: ProbeResult) -> ProbeResult:
        if broker.incarnation not in self._last_probes:
            for gone in self._last_probes.keys() - {x.incarnation for x in self._directory.all()}:
                del self._last_probes[gone]
        now_s = since_s = self._clock.monotonic_s()
        limit_s = UNREACHABLE_AFTER_SESSIONS * self._session_timeout_s()
        last = self._last_probes.get(broker.incarnation)
        # A healthy broker is silent now and then, so two silences far apart are unrelated.
        if last is not None and last.result is result:
            is_related = result is ProbeResult.REFUSED or now_s - last.at_s < limit_s
            since_s = last.since_s if is_related else now_s
        is_unreachable = result is not ProbeResult.ALIVE and now_s - since_s >= limit_s
        if is_unreachable and not self.is_alive_but_unreachable(broker):
            _log.warning(
                "cannot reach broker %s at %s, although it stays registered (probes: %s); check its"
                " advertised address, its certificate and the firewall",
                broker.broker_id,
                broker.address,
                result.value,
            )
        self._last_probes[broker.incarnation] = _Probed(result, now_s, since_s, is_unreachable)
        return result

    async def _hand_to_successor(
        self, topic: str, owner: BrokerRegistration, port: str
    ) -> BrokerRegistration | None:
        """Ask the broker that hashing selects to take the topic, and return it if it does."""
        if len(self._directory.all()) <= 2:
            return None
        now_s = self._clock.monotonic_s()
        skipped = {one: at_s for one, at_s in self._skipped_until_s.items() if now_s < at_s}
        self._skipped_until_s = skipped
        successor = await self.next_owner(topic, port, (owner.broker_id, *skipped))
        if successor is None or successor.broker_id == self._me().broker_id:
            return None
        try:
            is_taken = await self._delegations.call((successor, str(owner.address)), topic)
        except asyncio.CancelledError:
            # The client's timeout is shorter, so its retry must not wait too.
            self._skip(successor)
            raise
        return successor if is_taken else None

    async def _send_delegation(
        self,
        route: tuple[BrokerRegistration, str],
        topics: Sequence[str],
        settle: Callable[[int, bool], None],
    ) -> None:
        successor, owner_address = route
        taken: list[str] = []
        try:
            async with asyncio.timeout(DELEGATION_TIMEOUT_S):
                last = self._recent_probe(successor)
                result = last.result if last else await self.probe(successor)
                if result is ProbeResult.REFUSED:
                    raise ConnectionFailed("it refuses connections")
                taken = await self._delegate(successor, topics, owner_address)
        except NotOwner:
            pass
        except (MagnetarError, TimeoutError) as error:
            _log.info("%s did not take %d topics over: %r", successor.broker_id, len(topics), error)
            self._skip(successor)
        for index, topic in enumerate(topics):
            settle(index, topic in taken)

    def _skip(self, broker: BrokerRegistration) -> None:
        until_s = self._clock.monotonic_s() + self._limits.takeover_pause_s
        self._skipped_until_s[broker.broker_id] = until_s

    def _is_me(self, owner: Owner) -> bool:
        me = self._me()
        return owner.broker_id == me.broker_id and owner.incarnation == me.incarnation
