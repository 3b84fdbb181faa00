"""An operator who resets the group, and members that stop for that and may return too early."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

from broker.access.context import acting_as
from broker.api.requests import SYSTEM
from broker.protocols.kafka.messages import groups
from broker.service.administration.groups.local import LocalGroups
from broker.service.administration.groups.routed import ConsumerGroups
from broker.service.administration.groups.values import OFFSET, ResetTarget
from broker.service.administration.routing import Routing
from magnetar.admin.group_values import OffsetReset
from magnetar.errors import ConnectionFailed, ResourceNotFound
from magnetar.runtime.network import Address
from tests.sim.broker_process import BROKER_PORT
from tests.sim.client_process import Stream
from tests.sim.compaction.clients import Client
from tests.sim.kafka.clients import (
    COORDINATOR,
    GROUP,
    NAME,
    Consumer,
    Session,
    cut_off_from_bookies,
    take,
)
from tests.sim.processes import Process
from tests.sim.resize.broker import call

RESETS_AFTER_HEAL = 4
Wait = Callable[[Process], Awaitable[None]]


class Resetter(Client):
    """Stops the consumers, and moves the group back as soon as it is empty.

    The faults seldom let the group settle, so it goes on for a while after the heal.
    """

    resets_left = RESETS_AFTER_HEAL

    async def work(self, _owner: Address, _stream: Stream) -> None:
        world = self.world
        if not self.resets_left:
            return
        if not world.consumers_stop:
            await self.clock.sleep(self.random.uniform(0.8, 1.5))
            world.consumers_stop = True
        broker, other = (x.name for x in self.random.sample(world.brokers, 2))
        committed = self.reference.committed
        offset = self.random.randint(max(committed - 5, 0), committed)
        target = ResetTarget(OFFSET, offset, NAME)
        try:
            previewed = await self._call(
                broker, partial(_sleep, 0.0), "preview_reset", "public/default", GROUP, target
            )
        except ResourceNotFound:
            world.consumers_stop = bool(committed)  # without a commit, the group ends with them
            raise
        try:
            if self.random.random() < 0.6:
                world.consumers_stop = False
                await self._reset(broker, previewed, self.random.uniform(0.0, 1.5))
            else:
                with cut_off_from_bookies(world, [broker]):
                    with suppress(TimeoutError):
                        async with asyncio.timeout(0.3):
                            await self._reset(broker, previewed, 0.0)
                    await call(
                        self.network, Address(other, BROKER_PORT), partial(take, COORDINATOR)
                    )
        finally:
            world.consumers_stop = False
            self.resets_left -= world.healed

    async def _reset(self, broker: str, previewed: OffsetReset, delay_s: float) -> None:
        confirmed = self.reference.resetting(previewed.changes[0].new_offset)
        is_overtaken = False

        async def wait(process: Process) -> None:
            nonlocal is_overtaken
            has_commit = self.reference.watch_commits()
            await _sleep(delay_s, process)
            is_overtaken |= has_commit()

        await self._call(broker, wait, "reset", previewed)
        confirmed()
        if is_overtaken:
            self.reference.violations.append("K5 a reset replaced a commit made during its checks")

    async def _call(self, broker: str, wait: Wait, method: str, *arguments):
        async def work(there):
            with acting_as(SYSTEM):
                return await getattr(_groups(there, wait), method)(*arguments, only_here=True)

        return await call(self.network, Address(broker, BROKER_PORT), work)


async def _sleep(delay_s: float, process: Process) -> None:
    await process.clock.sleep(delay_s)


def _groups(process, wait: Wait) -> ConsumerGroups:
    """Return a broker's admin calls on groups. It calls `wait` before it asks the partition."""

    async def locate(address: str, topic: str, query):
        await wait(process)
        return await call(
            process.network,
            Address.parse(address),
            lambda there: LocalGroups(there.broker).locate(topic, query),
        )

    def at(address: str) -> SimpleNamespace:
        calls = SimpleNamespace(locate=partial(locate, address))
        return SimpleNamespace(inspection=SimpleNamespace(groups=calls))

    broker = process.broker
    routing = Routing(broker, at(str(broker.address)), at, process.clock, None)
    return ConsumerGroups(broker, routing, None)


class StoppingConsumer(Consumer):
    """Leaves when the operator asks. While it is a member, nobody else may move its offset."""

    async def work(self, owner: Address, stream: Stream) -> None:
        if not self.world.consumers_stop:
            await super().work(owner, stream)

    async def is_member(self, group: Session, member: tuple, offset: int | None) -> bool:
        if self.world.consumers_stop:
            await group.call(groups.LeaveGroupRequest(GROUP, member[2]), 2)
            raise ConnectionFailed("the operator has stopped this consumer")
        stored = None if offset is None else await self.committed(group)
        is_member = await super().is_member(group, member, offset)
        if is_member and stored != offset:
            self.reference.violations.append(
                f"K5 the offset moved from {offset} to {stored} while {self.name} was a member"
            )
        return is_member
