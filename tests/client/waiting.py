"""Helpers that keep tests of the SDK independent of the machine's speed."""

import asyncio
from collections.abc import AsyncIterator, Callable

from magnetar import Client, Consumer, Message
from magnetar.errors import OperationTimeout

MAX_IDLE_MS = 60_000


async def receive_until(
    consumer: Consumer, complete: Callable[[], bool], quiet_ms: int
) -> AsyncIterator[Message]:
    """Yield messages until `complete()` is true and none has arrived for `quiet_ms`.

    The quiet period reveals surplus messages. It never ends the wait for an expected one.
    """
    idle_ms = 0
    while True:
        try:
            message = await consumer.receive(quiet_ms)
        except OperationTimeout:
            if complete():
                return
            idle_ms += quiet_ms
            assert idle_ms < MAX_IDLE_MS, "an expected message did not arrive"
        else:
            idle_ms = 0
            yield message


async def drain_group(group: list[Consumer], expected: int, quiet_ms: int) -> list[list[Message]]:
    """Receive and acknowledge at least `expected` messages in all, and return them by consumer."""
    received: list[list[Message]] = [[] for _ in group]

    def complete() -> bool:
        return sum(map(len, received)) >= expected

    async def drain(consumer: Consumer, own: list[Message]) -> None:
        acknowledgements = []
        async for message in receive_until(consumer, complete, quiet_ms):
            own.append(message)
            acknowledgements.append(consumer.acknowledge(message))
        for acknowledgement in acknowledgements:
            await acknowledgement

    await asyncio.gather(*map(drain, group, received, strict=False))
    return received


def set_operation_timeout(client: Client, seconds: float) -> None:
    """Change the timeout of an open client, so that a short one does not apply to the setup."""
    object.__setattr__(client._connections.settings, "operation_timeout_s", seconds)
