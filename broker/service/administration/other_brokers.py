"""Asks all other brokers through the SDK, and says why some gave no answer."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from broker.service.administration.paging import OUTDATED
from broker.service.broker import Broker
from magnetar.admin.admin import Admin
from magnetar.concurrency.timeouts import timeout_after
from magnetar.errors import MagnetarError, NotSupported

ANSWER_TIMEOUT_S: Final = 10.0
BRIEF_TIMEOUT_S: Final = 2.0
"""The timeout for what is only a part of a result, or of a page."""

Answer = TypeVar("Answer")


async def ask_others(
    broker: Broker,
    peer: Callable[[str], Admin],
    ask: Callable[[Admin], Awaitable[Answer]],
    timeout_s: float,
    *,
    only_here: bool = False,
) -> tuple[tuple[Answer, ...], dict[str, str]]:
    """Return the answers of the other brokers, and the reason for each that gave none."""
    answers, unanswered = [], dict[str, str]()

    async def ask_one(name: str, address: str) -> None:
        try:
            async with timeout_after(timeout_s):
                answers.append(await ask(peer(address)))
        except TimeoutError:
            unanswered[name] = f"no response within {timeout_s:g} s"
        except NotSupported:
            unanswered[name] = OUTDATED
        except MagnetarError as error:
            unanswered[name] = str(error)

    others, me = () if only_here else broker.directory.all(), broker.settings.broker_id
    await asyncio.gather(
        *(ask_one(x.broker_id, str(x.address)) for x in others if x.broker_id != me)
    )
    return tuple(answers), unanswered
