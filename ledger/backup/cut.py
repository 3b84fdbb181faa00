"""Finds the metadata and the end of each ledger at one moment (B1).

The metadata is read while the cluster runs, and the brokers report which nodes they changed
meanwhile. Then all brokers pause, for as long as it takes to read the last changes. The result is a
state that a power failure of the whole cluster could have left.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import Final

from ledger.backup.mirror import AT_ONCE, Mirror
from ledger.backup.participant import CutLost, CutRequest, CutResponse, CutStep
from ledger.driver import LedgerStore
from magnetar.concurrency.together import all_done, for_each
from magnetar.errors import ConnectionFailed, LedgerNotFound, MagnetarError
from magnetar.ids import LedgerId
from magnetar.runtime.clock import yield_to_loop
from metadata.brokers import BrokerDirectory, BrokerRegistration, BrokerRepository
from metadata.ledgers import LedgerRepository, LedgerState
from metadata.store import MetadataStore
from metadata.topics import TopicRecord

SendCut = Callable[[BrokerRegistration, CutRequest], Awaitable[CutResponse]]
"""Calls another broker's `CutParticipant`."""

REQUEST_TIMEOUT_S: Final = 10.0
MAX_ROUNDS: Final = 10
FEW_CHANGES: Final = 50
"""A round with so few changed nodes is followed by the pause."""
MAX_PAUSES: Final = 5
"""How often one backup may delay the publishers."""
_BROKERS_CHANGED: Final = "a broker joined or left the cluster"


class TooManyPauses(ConnectionFailed):
    """The cut has failed in each of its pauses, and must not be repeated."""


@dataclass(frozen=True, slots=True)
class Cut:
    """A cluster at one moment. A ledger that is not in `entries` is closed, or lost."""

    moment_ms: int
    paused_ms: int
    nodes: Mapping[str, bytes]
    entries: Mapping[LedgerId, int]
    next_ledger_id: LedgerId


class Cutter:
    """Makes one cut. `sync` must keep the session's later reads from being stale."""

    def __init__(
        self,
        backup_id: str,
        store: MetadataStore,
        ledgers: LedgerStore,
        directory: BrokerDirectory,
        send: SendCut,
        sync: Callable[[], Awaitable[None]],
        max_pause_s: float,
    ) -> None:
        self._cut_ids = (f"{backup_id}.{number}" for number in count(1))
        self._cut_id = ""
        """Changes at each beginning, so that a late request cannot drop tracked changes."""
        self._store = store
        self._ledgers = ledgers
        self._directory = directory
        self._send = send
        self._sync = sync
        self._max_pause_s = max_pause_s
        self._attempt = 0
        self._brokers: Sequence[BrokerRegistration] = ()
        self._mirror = Mirror(store)
        self._is_tracked = False
        """Whether the mirror lacks only changes that the brokers can still report."""
        self._closed: set[LedgerId] = set()
        self._open: dict[str, list[LedgerId]] = {}
        """The ledgers that may be open, by the path of their topic."""
        self._cancel_watch = directory.on_change(self._brokers_changed)

    async def cut(self) -> Cut:
        """Make one attempt. After a MagnetarError but TooManyPauses, it can be repeated."""
        if not (self._is_tracked and await self._has_same_brokers()):
            await self._begin()
        for _ in range(MAX_ROUNDS):
            changed, _ = await self._update(CutStep.CHANGES)
            await for_each(self._check_ledgers, changed, AT_ONCE)
            if len(changed) <= FEW_CHANGES:
                break
        if not self._is_tracked:
            raise CutLost(_BROKERS_CHANGED)
        try:
            return await self._paused()
        except MagnetarError as error:
            if self._attempt < MAX_PAUSES:
                raise
            raise TooManyPauses(
                f"it has paused the brokers {MAX_PAUSES} times in vain; the last time, {error}"
            ) from error

    async def end(self) -> None:
        """Tell the brokers to stop tracking."""
        self._cancel_watch()
        with suppress(MagnetarError):
            await self._ask_all(CutStep.END)

    async def _begin(self) -> None:
        await self._sync()
        self._brokers = await BrokerRepository(self._store).list()
        self._cut_id = next(self._cut_ids)
        self._mirror, self._open, self._is_tracked = Mirror(self._store), {}, True
        try:
            await self._ask_all(CutStep.TRACK)
            await self._sync()
            await self._mirror.read_all()
            await for_each(self._check_ledgers, [*self._mirror.topics], AT_ONCE)
        except BaseException:
            self._is_tracked = False
            raise

    async def _update(self, step: CutStep) -> tuple[list[str], dict[str, Mapping[LedgerId, int]]]:
        """Read the nodes that have changed. Return them, and the ledgers' ends by incarnation."""
        try:
            responses = await self._ask_all(step)
            changed = sorted({path for one in responses.values() for path in one.changed_paths})
            await self._sync()
            await self._mirror.read(changed)
        except BaseException:
            self._is_tracked = False  # the brokers report a change only once
            raise
        for path in changed:
            self._note_open(path)
        return changed, {name: one.entries for name, one in responses.items()}

    async def _paused(self) -> Cut:
        clock = self._ledgers.clock
        self._attempt += 1
        moment_ms, started_s = clock.wall_ms(), clock.monotonic_s()
        try:
            _, written = await self._update(CutStep.PAUSE)
            # Before `_ends`, which would fence the ledgers of a broker that it does not know.
            if not (await self._has_same_brokers() and self._is_tracked):
                self._is_tracked = False
                raise CutLost(_BROKERS_CHANGED)
            if clock.monotonic_s() - started_s >= self._max_pause_s:
                raise ConnectionFailed("the pause has ended early; raise backup.max_pause_s")
            entries = await self._ends(written)
        except MagnetarError:
            with suppress(MagnetarError):
                await self._ask_all(CutStep.RESUME)
            raise
        await self._ask_all(CutStep.RESUME)
        paused_ms = round((clock.monotonic_s() - started_s) * 1000)
        next_id = await LedgerRepository(self._store).next_id()
        return Cut(moment_ms, paused_ms, self._mirror.nodes, entries, next_id)

    async def _ends(self, written: Mapping[str, Mapping[LedgerId, int]]) -> dict[LedgerId, int]:
        """Return the ends of the ledgers that their topic's owner writes, and close all others."""
        entries, others = {}, []
        for number, (path, ledger_ids) in enumerate(self._open.items(), 1):
            owner = self._mirror.topics[path].owner
            of_owner = {} if owner is None else written.get(owner.incarnation, {})
            for ledger_id in ledger_ids:
                if ledger_id in of_owner:
                    entries[ledger_id] = of_owner[ledger_id]
                elif ledger_id not in self._closed:
                    others.append(ledger_id)
            if number % 10_000 == 0:
                await yield_to_loop()
        await for_each(self._recover, others, AT_ONCE)
        return entries

    def _note_open(self, path: str) -> list[LedgerId]:
        record = self._mirror.topics.get(path)
        found = [one for one in _may_be_open(record) if one not in self._closed] if record else []
        if found:
            self._open[path] = found
        else:
            self._open.pop(path, None)
        return found

    async def _check_ledgers(self, path: str) -> None:
        """Find a topic's closed ledgers, and close a dead owner's, to shorten the pause."""
        if not (ledger_ids := self._note_open(path)):
            return
        await yield_to_loop()
        owner = self._mirror.topics[path].owner
        is_owned = owner is not None and owner.incarnation in _incarnations(self._brokers)
        for ledger_id in ledger_ids:
            with suppress(LedgerNotFound):
                metadata, _ = await LedgerRepository(self._store).get(ledger_id)
                if metadata.state is LedgerState.CLOSED:
                    self._closed.add(ledger_id)
                elif not is_owned and await self._has_same_brokers():
                    await self._recover(ledger_id)
        self._note_open(path)

    async def _recover(self, ledger_id: LedgerId) -> None:
        with suppress(LedgerNotFound):  # copying reports the loss
            await self._ledgers.recover(ledger_id)
        self._closed.add(ledger_id)

    async def _has_same_brokers(self) -> bool:
        now = await BrokerRepository(self._store).list()
        return _incarnations(now) == _incarnations(self._brokers)

    def _brokers_changed(self) -> None:
        if not _incarnations(self._directory.all()) <= _incarnations(self._brokers):
            self._is_tracked = False

    async def _ask_all(self, step: CutStep) -> dict[str, CutResponse]:
        request = CutRequest(self._cut_id, step, self._attempt, round(self._max_pause_s * 1000))
        timeout_s = self._max_pause_s if step is CutStep.PAUSE else REQUEST_TIMEOUT_S
        responses = {}

        async def ask(broker: BrokerRegistration) -> None:
            try:
                async with asyncio.timeout(timeout_s):
                    responses[broker.incarnation] = await self._send(broker, request)
            except (MagnetarError, TimeoutError) as error:
                reason = str(error) or f"it did not respond in {timeout_s:g} s"
                raise ConnectionFailed(f"broker {broker.broker_id} failed: {reason}") from error

        await all_done(map(ask, self._brokers))
        return responses


def _incarnations(brokers: Iterable[BrokerRegistration]) -> set[str]:
    return {one.incarnation for one in brokers}


def _may_be_open(record: TopicRecord) -> list[LedgerId]:
    if record.deleting:
        return []
    closed = {
        *record.doomed_ledgers,
        *(one.ledger_id for one in record.ledgers if one.entries >= 0),
    }
    return [one for one in record.every_ledger if one not in closed]
