"""Moves dead letters back to their original topics.

The broker that owns the dead-letter topic does the work. It writes each message to the target topic
exactly once, even across crashes. Only then does it acknowledge the dead letter. This module
requests the move, which is called a redrive, and reports its progress.
"""

from collections.abc import Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace

from magnetar.dead_letter import REDRIVE, TOPIC
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    OperationTimeout,
    PartitionNotFound,
    TopicNotFound,
    Unauthorized,
)
from magnetar.links.connection import Connections
from magnetar.links.owner_calls import OwnerCalls
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import RETRYABLE, to_exception


@dataclass(frozen=True, slots=True)
class RedriveReport:
    """The result of `Client.redrive`. Messages that were not moved stay in the dead-letter topic.

    Attributes:
        moved: The number of messages that are durable in their target topics, and acknowledged in
            the dead-letter topic.
        unwanted: The number of messages that did not match `filter` and `tags`.
        without_target: The number of messages that have no target topic. A message has no target if
            it lacks the `dead_letter.*` properties and the call had no `to` argument.
        refused: The number of messages that could not be moved, for example because their topic or
            subscription is gone.
        problem: The reason for the latest refusal or failed attempt, or an empty string.
        targets: The number of moved messages for each target topic.
    """

    moved: int = 0
    unwanted: int = 0
    without_target: int = 0
    refused: int = 0
    problem: str = ""
    targets: dict[str, int] = field(default_factory=dict)

    def __add__(self, other: RedriveReport) -> RedriveReport:
        targets = dict(self.targets)
        for topic, count in other.targets.items():
            targets[topic] = targets.get(topic, 0) + count
        return RedriveReport(
            self.moved + other.moved,
            self.unwanted + other.unwanted,
            self.without_target + other.without_target,
            self.refused + other.refused,
            other.problem or self.problem,
            targets,
        )


OnProgress = Callable[[RedriveReport], None]


def ignore_progress(_report: RedriveReport) -> None:
    """Do nothing. This is the default of `on_progress`."""


@dataclass(frozen=True, slots=True)
class RedriveOptions:
    """The options of `Client.redrive`."""

    subscription: str = REDRIVE
    to: str = ""
    max_messages: int = 0
    filter: str = ""
    tags: str = "*"
    timeout_ms: int = 30_000

    def request(self, topic: str, max_messages: int, relay: bool) -> bytes:
        """Return the serialized `RedriveRequest` for one dead-letter topic or partition."""
        return pb.RedriveRequest(
            topic=topic,
            subscription=self.subscription,
            to=self.to,
            filter=self.filter,
            tags=self.tags,
            max_messages=max_messages,
            patience_ms=self.timeout_ms,
            relay=relay,
        ).SerializeToString()


async def redrive(
    connections: Connections, topic: TopicName, options: RedriveOptions, on_progress: OnProgress
) -> RedriveReport:
    """Move a topic's dead letters back at every site (cluster); see `Client.redrive`."""
    if options.to and TopicName.parse(options.to).base == topic.base:
        raise InvalidArgument(
            f"the target {options.to} is the dead-letter topic itself; name another topic"
        )
    if options.max_messages < 0 or options.timeout_ms < 1:
        raise InvalidArgument(
            "max_messages must not be negative, and patience_millis must be above 0"
        )
    if not connections.sites.several:
        return await _redrive_site(connections, topic, options, RedriveReport(), on_progress)
    total = await _redrive_sites(connections, topic, options, RedriveReport(), on_progress)
    is_at_limit = 0 < options.max_messages <= total.moved
    if total.moved and total.refused and not is_at_limit:
        # One site may have moved what another one had left to it
        moved = RedriveReport(total.moved, targets=total.targets)
        return await _redrive_sites(connections, topic, options, moved, on_progress)
    return total


async def _redrive_sites(
    connections: Connections,
    topic: TopicName,
    options: RedriveOptions,
    before: RedriveReport,
    on_progress: OnProgress,
) -> RedriveReport:
    """Move dead letters back at each site of the service URL, and add the counts to `before`."""
    total = None
    with suppress(TopicNotFound):
        total = await _redrive_site(connections, topic, options, before, on_progress)
    total = await _redrive_other_sites(connections, topic, options, total, before, on_progress)
    if total is None:
        raise TopicNotFound(f"{topic.full} does not exist at any site of the service URL")
    return total


async def _redrive_other_sites(
    connections: Connections,
    topic: TopicName,
    options: RedriveOptions,
    total: RedriveReport | None,
    before: RedriveReport,
    on_progress: OnProgress,
) -> RedriveReport | None:
    """Move dead letters back at the other sites (clusters) in the service URL.

    The caller has already handled the site that the client uses for the namespace, and passes that
    site's report as `total`. Returns the combined report of all sites. For both reports, None means
    that the topic was not found.
    """
    # Skip messages without `dead_letter.*` properties. Replication copies such messages to every
    # site, and the caller has already moved them at one site.
    if options.to:
        chosen = f" AND ({options.filter})" if options.filter.strip() else ""
        options = replace(options, filter=f"{TOPIC} IS NOT NULL{chosen}")
    served = (
        ()
        if total is None
        else connections.sites.addresses_for(f"{topic.tenant}/{topic.namespace}")
    )
    problems = []
    for site in connections.to_each_site():
        try:
            if site.url.addresses != served:
                total = await _redrive_site(site, topic, options, total or before, on_progress)
        except TopicNotFound:
            continue
        except (ConnectionFailed, OperationTimeout) as error:
            problems.append(f"{','.join(site.url.addresses)}: {error}")
        finally:
            await site.close()
    if problems:
        raise ConnectionFailed(
            f"the redrive is incomplete: {total.moved if total else 0} messages were moved, but"
            f" dead letters may remain at an unreachable site ({'; '.join(problems)}); redrive"
            " again when that site is back, or leave it out of the service URL"
        )
    return total


async def _redrive_site(
    connections: Connections,
    topic: TopicName,
    options: RedriveOptions,
    total: RedriveReport,
    on_progress: OnProgress,
) -> RedriveReport:
    """Move a topic's dead letters back at one site (cluster), partition by partition."""
    partitions = 0
    if topic.partition < 0 and topic.persistent:
        deadline_s = connections.clock.monotonic_s() + connections.settings.operation_timeout_s
        partitions = await connections.lookup.partitions_of(topic.full, deadline_s, must_exist=True)
    for one in [*map(topic.with_partition, range(partitions))] or [topic]:
        left = max(options.max_messages - total.moved, 0)
        if options.max_messages and not left:
            break
        try:
            total = await _redrive_topic(connections, one.full, options, left, total, on_progress)
        except PartitionNotFound:
            if not partitions:  # otherwise a resize has removed it, and it was empty
                raise
    return total


async def _redrive_topic(
    connections: Connections,
    topic: str,
    options: RedriveOptions,
    max_messages: int,
    before: RedriveReport,
    on_progress: OnProgress,
) -> RedriveReport:
    """Move the dead letters of one topic or partition back, and add the counts to `before`.

    Retryable errors are retried until the broker first reports progress. After that, they raise
    ConnectionFailed, which says how many messages were moved.
    """
    calls = OwnerCalls(connections, topic)
    attempts, retries = connections.retries.attempts_for(), connections.retries.credential_retries()
    while True:
        attempt = _Attempt(before)
        reported = calls.unreachable
        try:
            return await attempt.follow(calls, options, max_messages, on_progress)
        except Unauthorized as error:
            if not retries.replace_token(error) or attempt.so_far is not before:
                raise
        except RETRYABLE as error:
            if attempt.so_far is not before:
                raise ConnectionFailed(
                    f"the redrive was interrupted: {error}; at least {attempt.so_far.moved}"
                    " messages were moved; redrive again to continue"
                ) from error
            await attempts.failed(error, again_at_once=calls.unreachable not in ("", reported))


class _Attempt:
    """One attempt to move the dead letters of one topic back.

    The attribute `so_far` holds the running totals, which include the topics that were handled
    earlier.
    """

    def __init__(self, before: RedriveReport) -> None:
        self._before = before
        self.so_far = before

    async def follow(
        self, calls: OwnerCalls, options: RedriveOptions, max_messages: int, on_progress: OnProgress
    ) -> RedriveReport:
        """Request the redrive and report its progress until it is done.

        Raises the broker's error, or ConnectionFailed if the stream ends early.
        """

        def request(relay: bool) -> bytes:
            return options.request(calls.topic, max_messages, relay)

        async with aclosing(calls.stream("Redrive", request)) as frames:
            async for frame in frames:
                reply = pb.RedriveReply.FromString(frame)
                if reply.HasField("error"):
                    raise to_exception(reply.error)
                self.so_far = self._before + RedriveReport(
                    reply.moved,
                    reply.unwanted,
                    reply.without_target,
                    reply.refused,
                    reply.problem,
                    dict(reply.targets),
                )
                on_progress(self.so_far)
                if reply.done:
                    return self.so_far
        raise ConnectionFailed(
            f"{calls.topic}: the broker ended the redrive before it was complete"
        )
