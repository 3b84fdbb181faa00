"""Keeps servers and tools from starting beside servers that are older than the previous release."""

from collections.abc import Iterable

from magnetar.runtime.clock import Clock
from metadata.bookies import BookieRegistration, BookieRepository
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.held_level import read_hold
from metadata.levels import GONE_S, MINIMUM, MINIMUM_RELEASE, UPGRADE_REMEDY, is_previous_release
from metadata.store import MetadataStore


def below_minimum(
    brokers: Iterable[BrokerRegistration], bookies: Iterable[BookieRegistration]
) -> dict[str, int]:
    """Return the level of each server below the minimum, by a name such as "broker b1"."""
    levels = {f"broker {one.broker_id}": one.level for one in brokers}
    levels |= {f"bookie {one.bookie_id}": one.level for one in bookies}
    return {name: level for name, level in levels.items() if level < MINIMUM}


async def why_too_old(store: MetadataStore, clock: Clock) -> str:
    """Return why this release must not write to the cluster yet, with the remedy, or else "".

    Raises MetadataError.
    """
    brokers = await BrokerRepository(store).list()
    if old := below_minimum(brokers, await BookieRepository(store).list()):
        return (
            f"servers older than release {MINIMUM_RELEASE} are registered: {', '.join(old)};"
            f" {UPGRADE_REMEDY} (a killed server stays registered until its session ends)"
        )
    # Only brokers of the previous release obey such a hold, so it means nothing after a full stop.
    if any(is_previous_release(one.release) for one in brokers) and (
        hold := await read_hold(store)
    ):
        left_s = GONE_S - hold.gone_s(clock)
        if hold.level < MINIMUM and left_s > 0:
            return (
                f"the brokers of release {MINIMUM_RELEASE} keep format level {hold.level} for"
                f" another {left_s:.0f} s, in case an older broker returns; wait, or stop all"
                " servers once and start them with the new release"
            )
    return ""
