"""Waits until a subscription has no backlog."""

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, Final, overload

from magnetar.errors import OperationTimeout, SubscriptionNotFound, TopicNotFound

if TYPE_CHECKING:
    import magnetar.sync
    from magnetar.client import Client

INTERVAL_S: Final = 0.02


@overload
def wait_until_drained(
    client: magnetar.Client, topic: str, subscription: str, *, timeout_s: float = ...
) -> Coroutine[Any, Any, None]: ...


@overload
def wait_until_drained(
    client: magnetar.sync.Client, topic: str, subscription: str, *, timeout_s: float = ...
) -> None: ...


def wait_until_drained(
    client: "magnetar.Client | magnetar.sync.Client",  # noqa: UP037 (the call loads the SDK)
    topic: str,
    subscription: str,
    *,
    timeout_s: float = 30,
) -> Coroutine[Any, Any, None] | None:
    """Wait until the subscription exists, and all its messages are acknowledged or dead letters.

    With an asynchronous client, await the result. Messages that are not durable yet, and delayed
    messages that are not due yet, are not waited for.

    Args:
        client: An asynchronous or a blocking client.
        topic: The topic's name.
        subscription: The subscription's name.
        timeout_s: How long to wait.

    Raises:
        OperationTimeout: The time has passed. The error describes the subscription's state.
    """
    from magnetar.client import Client

    if isinstance(client, Client):
        return _wait(client, topic, subscription, timeout_s)
    return client._run(_wait(client._client, topic, subscription, timeout_s))


async def _wait(client: Client, topic: str, subscription: str, timeout_s: float) -> None:
    clock = client._clock
    deadline_s = clock.monotonic_s() + timeout_s
    while True:
        try:
            stats = await client.admin.subscriptions.stats(topic, subscription)
        except (TopicNotFound, SubscriptionNotFound) as error:
            state = str(error)
        else:
            if not stats.backlog_messages:
                return
            state = (
                f"the backlog is {stats.backlog_messages}, of which {stats.unacknowledged_messages}"
                f" are at its {len(stats.consumers)} consumer(s) and {stats.delayed_messages} wait"
                " for a retry"
            )
        if clock.monotonic_s() >= deadline_s:
            raise OperationTimeout(
                f"{subscription!r} of {topic} was not drained within {timeout_s:g} s: {state}"
            )
        await clock.sleep(INTERVAL_S)
