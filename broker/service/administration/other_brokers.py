"""Asks brokers at the same time, and says why some gave no answer."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from broker.service.broker import Broker
from magnetar.admin.admin import Admin
from magnetar.errors import (
    ConnectionFailed,
    MagnetarError,
    NotOwner,
    NotSupported,
    OperationTimeout,
)
from metadata.brokers import BrokerRegistration

ANSWER_TIMEOUT_S: Final = 10.0
BRIEF_TIMEOUT_S: Final = 2.0
"""The timeout for what is only a part of a result, or of a page."""
_TOLERATED: Final = (ConnectionFailed, OperationTimeout, NotOwner, NotSupported)


async def ask_each[Answer](
    brokers: Iterable[BrokerRegistration],
    ask: Callable[[BrokerRegistration], Awaitable[Answer]],
    timeout_s: float,
    tolerated: tuple[type[MagnetarError], ...] = _TOLERATED,
) -> tuple[list[Answer], dict[str, str]]:
    """Return the answers in the brokers' order, and the reason for each broker that gave none."""

    async def ask_one(broker: BrokerRegistration) -> tuple[Answer] | str:
        try:
            async with asyncio.timeout(timeout_s):
                return (await ask(broker),)
        except TimeoutError:
            return f"no response within {timeout_s:g} s"
        except tolerated as error:
            return str(error)

    by_id = {str(one.broker_id): one for one in brokers}
    found = dict(zip(by_id, await asyncio.gather(*map(ask_one, by_id.values())), strict=True))
    reasons = {name: one for name, one in found.items() if isinstance(one, str)}
    return [one[0] for one in found.values() if not isinstance(one, str)], reasons


async def ask_others[Answer](
    broker: Broker,
    peer: Callable[[str], Admin],
    ask: Callable[[Admin], Awaitable[Answer]],
    timeout_s: float,
    *,
    only_here: bool = False,
) -> tuple[list[Answer], dict[str, str]]:
    """Like `ask_each`, for all other brokers, through the SDK. Any of their errors is a reason."""
    brokers, me = () if only_here else broker.directory.all(), broker.settings.broker_id
    others = (one for one in brokers if one.broker_id != me)
    return await ask_each(
        others, lambda one: ask(peer(str(one.address))), timeout_s, (MagnetarError,)
    )
