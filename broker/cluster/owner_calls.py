"""Calls the owners of several topics with one request per broker, and replaces a dead owner."""

from collections.abc import Awaitable, Callable, Iterable, Mapping

from broker.cluster.leaders import Leaders
from magnetar.concurrency.together import all_done
from magnetar.errors import ConnectionFailed, MagnetarError, OperationTimeout
from magnetar.topic import TopicName
from metadata.brokers import BrokerRegistration

Call = Callable[[BrokerRegistration, list[str]], Awaitable[None]]
"""Sends a request for some topics to their owner, which may be this broker."""


async def call_owners(
    leaders: Leaders, topics: Iterable[str], call: Call
) -> dict[str, MagnetarError]:
    """Run `call` once per owner, concurrently. Return an error for each topic that it missed.

    `call` needs its own timeout, and must be safe to repeat. If it gets no response, the owner is
    reported as unreachable, and it runs once more for the topics that then have another owner.
    """
    failures: dict[str, MagnetarError] = {}
    found: dict[str, BrokerRegistration] = {}
    for topic in topics:
        try:
            if leader := await leaders.leader_of(TopicName.parse(topic), probe=False):
                found[topic] = leader
            else:
                failures[topic] = ConnectionFailed(f"no broker can serve {topic} now; try again")
        except MagnetarError as error:
            failures[topic] = error
    await _call_each(leaders, found, call, failures, is_retry=False)
    return failures


async def _call_each(
    leaders: Leaders,
    owners: Mapping[str, BrokerRegistration],
    call: Call,
    failures: dict[str, MagnetarError],
    *,
    is_retry: bool,
) -> None:
    async def call_one(owner: BrokerRegistration, own: list[str]) -> None:
        try:
            await call(owner, own)
        except (MagnetarError, TimeoutError) as error:  # it says nothing about the topics
            reason = str(error) or "it did not respond in time"
            failure = ConnectionFailed(f"the call to broker {owner.broker_id} failed: {reason}")
            failures.update(dict.fromkeys(own, failure))
            if not is_retry and _is_unanswered(error):
                successors = await leaders.report_unreachable(owner, own)
                await _call_each(leaders, successors, call, failures, is_retry=True)

    by_owner: dict[BrokerRegistration, list[str]] = {}
    for topic, owner in owners.items():
        by_owner.setdefault(owner, []).append(topic)
        failures.pop(topic, None)
    calls = [call_one(*pair) for pair in by_owner.items()]
    await (calls[0] if len(calls) == 1 else all_done(calls))  # one call needs no task


def _is_unanswered(error: Exception) -> bool:
    if isinstance(error, ConnectionFailed | OperationTimeout):
        return not error.from_broker
    return isinstance(error, TimeoutError)
