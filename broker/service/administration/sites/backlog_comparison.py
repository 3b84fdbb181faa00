"""Finds the subscriptions that would lose part of their backlog in a cluster failover."""

from collections.abc import Iterator, Mapping, Sequence

from magnetar.admin.topic_values import TopicStats


def missing_backlogs(
    sources: Mapping[str, Sequence[TopicStats]],
    target: str,
    before: Sequence[TopicStats],
    after: Sequence[TopicStats],
) -> list[str]:
    """Describe each subscription whose backlog is incomplete at the target cluster of a failover.

    `sources` maps each source cluster to its topic statistics. `before` and `after` are the
    target's statistics, read before and after `sources`. Two readings are needed to count the
    messages that reach the target in the meantime.
    """
    earlier = {topic.topic: topic for topic in before}
    published = {topic.topic: topic.incoming.messages for topic in after}
    found: list[str] = []
    for source, topics in sources.items():
        for topic in topics:
            there = earlier.get(topic.topic, TopicStats(topic.topic))
            new = max(published.get(topic.topic, 0) - there.incoming.messages, 0)
            found += (
                f"{topic.topic} in {source}: {gap}" for gap in _gaps(topic, there, new, target)
            )
    return found


def _gaps(here: TopicStats, there: TopicStats, new: int, target: str) -> Iterator[str]:
    """Describe the subscriptions of one topic that are missing or incomplete at the target cluster.

    `here` holds the source cluster's statistics, and `there` the target's. Delayed messages count
    as backlog, because each cluster moves them into the real backlog at a slightly different time.
    """
    backlogs = {one.name: one.backlog_messages for one in there.subscriptions}
    for one in here.subscriptions:
        if not one.durable:
            continue
        owed = one.backlog_messages + here.scheduled_messages
        cause = "" if one.replicated else "; it is not replicated"
        if one.name not in backlogs:
            yield (
                f"subscription {one.name!r} with a backlog of {owed:,} messages does not exist in"
                f" {target}{cause}; consume its backlog at the old site"
            )
        elif (held := backlogs[one.name] + there.scheduled_messages + new) < owed:
            yield (
                f"subscription {one.name!r} has a backlog of {owed:,} messages, but only {held:,}"
                f" in {target}{cause}; consume the rest at the old site"
            )
