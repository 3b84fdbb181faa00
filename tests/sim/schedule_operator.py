"""Operators that list, cancel and move scheduled messages, and retry until they get a response."""

from itertools import count
from typing import TYPE_CHECKING

from magnetar.errors import ConnectionFailed
from tests.sim import messages
from tests.sim.client_process import OPEN_TIMEOUT_S, Client, Stream
from tests.sim.schedule_watch import NEVER, Change, Delayed

if TYPE_CHECKING:
    from tests.sim.cluster_world import ClusterWorld

AT_ONCE = 3
CANCELLED_AT_ONCE = 4
LISTING_SHARE = 0.1
KEYS_SPARED_SHARE = 0.9
"""Messages with schedule keys are seldom cancelled, so that they wait until they are replaced."""


class Operator(Client):
    """An operator that changes the messages whose number modulo `of` equals its own number."""

    def __init__(self, world: ClusterWorld, number: int, of: int) -> None:
        super().__init__(world, f"o{number}")
        self._number = number
        self._of = of
        self._requests = count(1)
        self._pending: dict[int, Change] = {}

    @property
    def idle(self) -> bool:
        """Whether every request has a response."""
        return not self._pending

    async def use_stream(self, stream: Stream, relay: bool) -> None:
        if relay:
            raise ConnectionFailed("operators ask owners only")
        for request_id, change in self._pending.items():
            self._send_request(stream, request_id, change)
        try:
            while True:
                await self._begin(stream)
                if self._pending:
                    self._take(await stream.receive(OPEN_TIMEOUT_S))
        finally:
            for change in self._pending.values():
                self.world.schedule.response_lost(change)

    async def _begin(self, stream: Stream) -> None:
        """Send another request, unless too many are in flight."""
        world = self.world
        if len(self._pending) >= AT_ONCE:
            return
        await self.clock.sleep(self.random.uniform(0.01, 0.12))
        if world.quiet or world.enough_published():
            return
        change = self._choose()
        if change is not None:
            request_id = next(self._requests)
            self._pending[request_id] = change
            world.schedule.requested(change)
            self._send_request(stream, request_id, change)

    def _choose(self) -> Change | None:
        """Choose a listing or a change, usually of messages that are not due yet."""
        now_ms, chance = self.clock.wall_ms(), self.random
        if chance.random() < LISTING_SHARE:
            return Change((), NEVER)
        found = [
            message
            for message in self.world.schedule.messages.values()
            if message.place is not None
            and message.name[1] % self._of == self._number
            and not (message.changing or message.uncertain)
        ]
        waiting = [one for one in found if _due_ms(one, now_ms) >= now_ms]
        found = waiting if waiting and chance.random() < 0.8 else found
        if not found:
            return None
        keys = self.world.schedule.keys
        if keys.by_key and chance.random() < KEYS_SPARED_SHARE:
            newest = [one for one in found if keys.is_newest(one.name)]
            if newest and chance.random() < 0.3:
                return Change((chance.choice(newest).name,), now_ms + chance.randrange(4_000))
            found = [one for one in found if keys.key_of(one.name) is None]
            if not found or chance.random() < 0.3:
                return Change((), NEVER)
        if chance.random() < 0.5:
            number = min(len(found), chance.randrange(1, CANCELLED_AT_ONCE + 1))
            return Change(tuple(one.name for one in chance.sample(found, number)), NEVER)
        later_ms = chance.choice((-400, 50, 600, 1_500, 2_500))
        return Change((chance.choice(found).name,), now_ms + later_ms + chance.randrange(300))

    def _send_request(self, stream: Stream, request_id: int, change: Change) -> None:
        known = self.world.schedule.messages
        places = [known[name].place for name in change.names]
        stream.send(
            messages.ChangeSchedule(
                request_id,
                self.world.topic,
                [place for place in places if place is not None],
                change.due_ms,
            )
        )

    def _take(self, response: messages.ScheduleResponse) -> None:
        if response.error is not None:
            raise response.error
        change = self._pending.pop(response.request_id)
        self.world.schedule.responded(
            change, response.results, self.world.loop.time(), response.by_owner
        )


def _due_ms(message: Delayed, now_ms: int) -> int:
    times_ms = [due_ms for due_ms in message.due_ms if due_ms is not NEVER]
    return max(times_ms, default=now_ms - 1)
