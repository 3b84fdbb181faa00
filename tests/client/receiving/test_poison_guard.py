"""Messages that may have crashed a worker: reported before delivery, and finally isolated."""

import asyncio
from collections.abc import Iterable

import pytest

from magnetar.entry import EntryView, encode_batch
from magnetar.errors import OperationTimeout
from magnetar.message import Message, ReceivedEntry
from magnetar.receiving import poison_guard
from magnetar.receiving.poison_guard import PoisonGuard
from magnetar.runtime.clock import SystemClock
from tests.support.waiting import eventually

VIEW = EntryView(encode_batch("p", 0, [b"x"], publish_time_ms=1))


def message(number: int, *, suspect: bool = True, last_chance: bool = False) -> Message:
    return Message(
        ReceivedEntry("t", -1, 1, number, VIEW, range(1), 0, 0, int(suspect), last_chance), 0
    )


class Queue:
    """A source that notes what it is told."""

    def __init__(self, *messages: Message) -> None:
        self.waiting = list(messages)
        self.unacknowledged: list[Message] = []
        self.begun: list[list[Message]] = []
        self.broker_responds = asyncio.Event()
        self.broker_responds.set()

    async def wait_for_message(self) -> None:
        await eventually(lambda: self.waiting)

    @property
    def on_last_chance(self) -> bool:
        return self.waiting[0].entry.last_chance

    @property
    def has_suspects(self) -> bool:
        return any(one.entry.suspects for one in self.waiting)

    @property
    def has_unacknowledged(self) -> bool:
        return bool(self.unacknowledged)

    def pop_many(self, max_messages: int, max_bytes: int | None) -> list[Message]:
        max_messages = 1 if self.on_last_chance else max_messages
        found, self.waiting = self.waiting[:max_messages], self.waiting[max_messages:]
        self.unacknowledged += found
        return found

    async def begin(self, messages: Iterable[Message]) -> None:
        await self.broker_responds.wait()
        self.begun.append(list(messages))

    def give_back(self, messages: Iterable[Message]) -> None:
        for one in messages:
            self.unacknowledged.remove(one)
            self.waiting.insert(0, one)


async def test_the_broker_knows_before_the_application_gets_them() -> None:
    plain, suspect = message(1, suspect=False), message(2)
    queue = Queue(plain, suspect)

    assert await PoisonGuard(SystemClock()).receive(queue, 10, None) == [plain, suspect]
    assert queue.begun == [[suspect]]


async def test_a_receive_with_timeout_zero_gets_suspects_all_the_same() -> None:
    queue = Queue(message(1))
    queue.broker_responds.clear()
    asyncio.get_running_loop().call_later(0.02, queue.broker_responds.set)

    assert len(await PoisonGuard(SystemClock()).receive(queue, 1, 0)) == 1


async def test_what_was_not_begun_when_the_caller_gave_up_is_given_back() -> None:
    queue = Queue(message(1))
    queue.broker_responds.clear()
    receiving = asyncio.ensure_future(PoisonGuard(SystemClock()).receive(queue, 1, None))
    await asyncio.sleep(0.01)
    receiving.cancel()
    await asyncio.gather(receiving, return_exceptions=True)

    assert (len(queue.waiting), queue.unacknowledged) == (1, [])


async def test_one_on_its_last_chance_is_handled_alone() -> None:
    queue = Queue(message(1), message(2, last_chance=True), message(3, suspect=False))
    guard = PoisonGuard(SystemClock())
    [first] = await guard.receive(queue, 1, None)
    with pytest.raises(OperationTimeout):
        await guard.receive(queue, 10, 20)
    queue.unacknowledged.remove(first)
    guard.settled.wake()

    [second] = await guard.receive(queue, 10, 1_000)

    with pytest.raises(OperationTimeout):
        await guard.receive(queue, 10, 20)
    queue.unacknowledged.remove(second)
    assert len(await guard.receive(queue, 10, 1_000)) == 1
    assert not guard.needed


async def test_an_application_that_gathers_messages_gets_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(poison_guard, "ISOLATION_TIMEOUT_S", 0.05)
    queue = Queue(*(message(number, last_chance=True) for number in range(5)))
    guard = PoisonGuard(SystemClock())
    gathered = 0
    async with asyncio.timeout(5):
        while gathered < 5:
            try:
                gathered += len(await guard.receive(queue, 10, 10))
            except OperationTimeout:
                continue  # it polls, and settles nothing before it has all
    assert len(queue.unacknowledged) == 5
