"""Lets a process stop promptly even if the metadata service is unreachable."""

import asyncio
import logging
from collections.abc import Coroutine
from typing import Any, Final

from magnetar.errors import MetadataError
from metadata.store import MetadataStore

MAX_SILENCE_S: Final = 1.0
POLL_S: Final = 0.1

_log = logging.getLogger(__name__)


async def run_while_reachable(store: MetadataStore, work: Coroutine[Any, Any, None]) -> bool:
    """Run the coroutine `work`, and return whether it completed.

    The coroutine is cancelled once the metadata store has not responded for `MAX_SILENCE_S`
    seconds. Errors of the coroutine propagate.
    """
    task = asyncio.ensure_future(work)
    try:
        while not task.done():
            if store.silence_s() >= MAX_SILENCE_S:
                return False
            await asyncio.wait([task], timeout=POLL_S)
        await task
        return True
    finally:
        task.cancel()
        await asyncio.wait([task])


async def unregister_on_stop(store: MetadataStore, work: Coroutine[Any, Any, None]) -> None:
    """Run the coroutine `work`, which removes this process's registration. Log a warning if the
    removal cannot complete.
    """
    why = "the metadata service does not respond"
    try:
        if await run_while_reachable(store, work):
            return
    except MetadataError as error:
        why = str(error)
    _log.warning(
        "still registered in the metadata: %s; the registration ends with the session, within %g s",
        why,
        store.session_timeout_s,
    )
