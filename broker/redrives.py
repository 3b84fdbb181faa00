"""Limits, audits and runs redrives. A redrive republishes the messages of a dead-letter topic."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from broker.access.audit import audited
from broker.access.control import AccessControl
from broker.access.reauthorization import Reauthorizer
from broker.access.rules import CONSUME, PRODUCE, Resource
from broker.api import OnProgress, Principal, RedriveRequest
from broker.forwarding.redrive import Redrive
from broker.topic_locator import TopicLocator
from magnetar.errors import ConsumerBusy
from magnetar.runtime.clock import Clock
from magnetar.topic import TopicName

MAX_REDRIVES: Final = 64


class Redrives:
    """Republishes dead letters on request, running at most `MAX_REDRIVES` requests at a time."""

    def __init__(
        self, locator: TopicLocator, access: AccessControl, reauthorizer: Reauthorizer, clock: Clock
    ) -> None:
        self._locator = locator
        self._access = access
        self._reauthorizer = reauthorizer
        self._clock = clock
        self._running = 0

    async def run(
        self,
        principal: Principal,
        name: TopicName,
        request: RedriveRequest,
        on_progress: OnProgress,
    ) -> None:
        """Republish the dead letters of the topic `name`.

        The caller must have checked that the principal may consume from that topic. This method
        checks that the principal may publish to each target topic.
        """
        if self._running >= MAX_REDRIVES:
            raise ConsumerBusy(
                f"limit of redrives reached ({MAX_REDRIVES} at a time per broker); try again later"
            )
        self._running += 1
        try:
            redrive = Redrive(
                await self._locator.open(name),
                replace(request, topic=name.full),
                self._clock,
                on_progress,
                lambda to: self._access.check(principal, PRODUCE, Resource.of(to)),
            )
            try:
                with audited(principal, f"Redrive: {name.full}"):
                    await self._reauthorizer.during(
                        principal, CONSUME, Resource.of(name, request.subscription), redrive.run()
                    )
            finally:
                on_progress(redrive.progress)
        finally:
            self._running -= 1
