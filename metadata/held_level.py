"""Keeps brokers on the old data format for a while after a rolling upgrade.

The delay lets a broker of the old release come back. A broker that starts during the delay has
never seen the old broker, and so would switch formats too early. To prevent that, a metadata record
stores the old broker's format version (`level`) and the time when it stopped.
"""

import asyncio
import logging
from typing import Final, NamedTuple

from magnetar.errors import MetadataError, NotFound
from magnetar.runtime.clock import Clock
from metadata import paths
from metadata.brokers import BrokerDirectory, BrokerRepository
from metadata.cas import create_settled, put_settled
from metadata.declarations import NotStored
from metadata.levels import GONE_S, LEVEL, MINIMUM, SteadyLevel, common_level
from metadata.records import RecordCodec, encode_record
from metadata.store import MetadataStore

RETRY_S: Final = 1.0

_log = logging.getLogger(__name__)


class Hold(NamedTuple):
    """The record of the last broker that ran an older release. `gone_ms` is 0 while it runs."""

    level: int
    gone_ms: int
    version: NotStored[int]

    def gone_s(self, clock: Clock) -> float:
        """Return the time since that broker stopped."""
        return max(clock.wall_ms() - self.gone_ms, 0) / 1000 if self.gone_ms else 0


_HOLD: Final = RecordCodec("held level", Hold)


async def read_hold(store: MetadataStore) -> Hold | None:
    try:
        record = await store.get(paths.HELD_LEVEL)
    except NotFound:
        return None
    return _HOLD.decode(record.value, version=record.version)


async def has_level_started(store: MetadataStore, clock: Clock) -> bool:
    """Return whether the brokers may write formats that the previous release cannot read.

    Raises MetadataError.
    """
    if LEVEL == MINIMUM:
        return False
    brokers, hold = await BrokerRepository(store).list(), await read_hold(store)
    if any(broker.level < LEVEL for broker in brokers):
        return False
    return bool(brokers) if hold is None or hold.level < MINIMUM else hold.gone_s(clock) >= GONE_S


class HeldLevel:
    def __init__(self, store: MetadataStore, directory: BrokerDirectory, clock: Clock) -> None:
        self._store = store
        self._directory = directory
        self._clock = clock
        self._old_broker_runs = False
        """Whether the stored record says that a broker of an older release is still running."""

    async def restore(self, level: SteadyLevel) -> None:
        """Keep this broker on the old data format if a broker of an older release ran recently.

        "Recently" means within the last `GONE_S` seconds, according to the metadata. In that case
        `level` is limited to the old broker's format version. Raises MetadataError.
        """
        hold = await read_hold(self._store)
        # A lower hold has ended, or a full stop has made it void. See `metadata.minimum_level`.
        if hold is not None and hold.level >= MINIMUM:
            self._old_broker_runs = not hold.gone_ms
            if (gone_s := hold.gone_s(self._clock)) < GONE_S:
                level.hold(hold.level, gone_s)

    async def run(self) -> None:
        """Keep the metadata's record of old-release brokers up to date, until cancelled.

        The record says whether such a broker is running, or else when the last old broker stopped.
        """
        changed = asyncio.Event()
        cancel = self._directory.on_change(changed.set)
        try:
            while True:
                changed.clear()
                try:
                    await self._update()
                except MetadataError as error:
                    _log.info("recording the level of an old broker was postponed: %s", error)
                    await self._clock.sleep(RETRY_S)
                else:
                    await changed.wait()
        finally:
            cancel()

    async def _update(self) -> None:
        brokers = self._directory.all()
        level = common_level(brokers)
        if not brokers or (level < LEVEL) == self._old_broker_runs:
            return
        hold = await read_hold(self._store)
        if level < LEVEL:
            value = encode_record({"level": level, "gone_ms": 0})
            if hold is None:
                await create_settled(self._store, paths.HELD_LEVEL, value)
            elif (hold.level, hold.gone_ms) != (level, 0):
                await put_settled(self._store, paths.HELD_LEVEL, value, hold.version)
        elif hold is not None and not hold.gone_ms:
            value = encode_record({"level": hold.level, "gone_ms": self._clock.wall_ms()})
            await put_settled(self._store, paths.HELD_LEVEL, value, hold.version)
        self._old_broker_runs = level < LEVEL
