"""Starts erasures, which can take hours, and reports their outcomes."""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from broker.access.rules import Resource
from broker.service.administration.erasure.steps import ErasureSteps
from broker.service.administration.operation import changes, reads
from broker.service.broker import Broker
from magnetar.admin.erasure_values import Erasure, ErasureStatus
from magnetar.errors import InvalidArgument, MagnetarError, ResourceInUse, ResourceNotFound
from magnetar.topic import TopicName

MAX_RUNNING: Final = 8
MAX_ENDED: Final = 32
"""The number of outcomes that a broker remembers. It forgets the oldest."""
WAIT_S: Final = 1.0
"""How long a request for the status waits for the end."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Run:
    status: ErasureStatus
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class Erasures:
    """The erasures of this broker. They are only in its memory, because each can be repeated."""

    def __init__(self, broker: Broker, steps: ErasureSteps) -> None:
        self._broker = broker
        self._steps = steps
        self._runs: dict[str, _Run] = {}

    @changes("ledgers.erase", on=lambda: Resource())
    async def start(self, topic: str = "") -> ErasureStatus:
        """Begin to erase all that is deleted. `topic` only narrows the list of possible copies."""
        name = _whole_topic(topic) if topic else None
        ended = [key for key, run in self._runs.items() if run.ended.is_set()]
        if len(self._runs) - len(ended) >= MAX_RUNNING:
            raise ResourceInUse(
                f"too many erasures: this broker already runs {MAX_RUNNING}; wait for their end"
            )
        for key in ended[:-MAX_ENDED]:
            del self._runs[key]
        erasure_id = f"{self._broker.random.getrandbits(64):016x}"
        run = self._runs[erasure_id] = _Run(ErasureStatus(erasure_id))
        self._broker.spawn(self._run(run, name), "erasure")
        return run.status

    @reads("ledgers.erase")
    async def status(self, erasure_id: str) -> ErasureStatus:
        """Wait briefly for the outcome. Raises ResourceNotFound at any other broker."""
        if (run := self._runs.get(erasure_id)) is None:
            raise ResourceNotFound(
                f"this broker does not know the erasure {erasure_id!r:.40}, so its outcome is"
                " unknown; erase again, with the address of one broker"
            )
        with suppress(TimeoutError):
            await asyncio.wait_for(run.ended.wait(), WAIT_S)
        return run.status

    async def _run(self, run: _Run, topic: TopicName | None) -> None:
        erasure_id, failure = run.status.erasure_id, ""
        result: Erasure | None = None
        try:
            result = await self._steps.run(topic)
            _log.info("erasure %s is complete", erasure_id)
        except MagnetarError as error:
            failure = f"the erasure is not complete: {error}"
            _log.warning("erasure %s is not complete: %s", erasure_id, error)
        except Exception as error:
            failure = f"the erasure is not complete: {error!r}; see the broker's log"
            _log.exception("erasure %s failed", erasure_id)
        run.status = ErasureStatus(erasure_id, result, failure)
        run.ended.set()


def _whole_topic(topic: str) -> TopicName:
    name = TopicName.parse(topic)
    if name.partition >= 0:
        raise InvalidArgument(f"{name.full} is a partition; name its topic {name.base.full}")
    return name
