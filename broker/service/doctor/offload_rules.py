"""Finds the problems of offloading, and of the brokers' object store."""

from collections.abc import Iterator, Sequence
from typing import Final

from broker.service.doctor.findings import (
    CRITICAL,
    WARNING,
    FindingCode,
    counted,
    magnetar,
    short_name,
)
from broker.topic.retention.offloader import NO_STORE
from ledger.offload.failures import OFFLOADED_LEDGER
from ledger.offload.missing import MissingObject
from magnetar.admin.inspection_values import Finding
from magnetar.admin.topic_values import TopicStats

_LAGS: Final = (FindingCode.CONSUMERS_SLOW, FindingCode.GROUP_LAGS)
_SEE_THE_CAUSE: Final = "a superuser's `magnetar doctor` and the broker's log have the details"


def of_topic(stats: TopicStats) -> Iterator[Finding]:
    """Yield a finding if offloaded messages cannot be read, and one if offloading fails."""
    if (state := stats.offload) is None:
        return
    name = short_name(stats.topic)
    show = magnetar("admin topics why-space", name)
    stuck = {
        one.name: blocked.text
        for one in stats.subscriptions
        for blocked in one.blocked
        if blocked.reason == "unreadable" and OFFLOADED_LEDGER in blocked.text
    }
    first = next(iter(stuck), "")
    if error := state.read_error or stuck.get(first):
        yield Finding(
            CRITICAL,
            FindingCode.OFFLOAD_UNREADABLE,
            f"offloaded messages of {name} cannot be read: {error}",
            f"subscription {first!r} is stuck at them" if first else "consumers wait at them",
            "repair the object store or the broker's access to it, or put a lost object back;"
            f" {_SEE_THE_CAUSE}",
            show,
            subscription=first,
        )
    if state.last_error == NO_STORE:
        yield Finding(
            WARNING,
            FindingCode.OBJECT_STORE_MISSING,
            f"{name} is to be offloaded, but its broker has no object store",
            "its messages stay on the bookies",
            "start all brokers of this site with --object-store, or remove the offload thresholds",
            magnetar("admin policies effective", topic=name),
        )
    elif state.last_error:
        yield Finding(
            WARNING,
            FindingCode.OFFLOAD_FAILING,
            f"{name} cannot be offloaded: {state.last_error}",
            f"the bookies keep its ledgers, and {state.due_bytes:,} bytes wait for their upload",
            f"remove that cause, and the broker tries again by itself; {_SEE_THE_CAUSE}",
            show,
        )


def without_effects(findings: Sequence[Finding]) -> list[Finding]:
    """Drop the findings that blame consumers or bookies for a topic's unreadable objects."""
    topics = {one.topic for one in findings if one.code == FindingCode.OFFLOAD_UNREADABLE}

    def is_effect(one: Finding) -> bool:
        if one.code == FindingCode.MESSAGES_UNREADABLE:
            return OFFLOADED_LEDGER in one.problem
        return one.code in _LAGS

    return [one for one in findings if not (one.topic in topics and is_effect(one))]


def store_missing(broker: str) -> Finding:
    return Finding(
        WARNING,
        FindingCode.OBJECT_STORE_MISSING,
        f"broker {broker} has no object store, although the cluster has offloaded to one",
        "its topics can neither read offloaded messages nor offload more",
        "restart it with the cluster's --object-store, or move its topics away",
        magnetar("admin brokers drain", broker),
    )


def store_unavailable(broker: str, error: str) -> Finding:
    return Finding(
        WARNING,
        FindingCode.OBJECT_STORE_UNAVAILABLE,
        f"broker {broker} cannot use its object store: {error}",
        "it offloads nothing, and consumers of offloaded messages wait; publishing continues",
        "repair the store, or correct the broker's --object-store options and credentials",
        magnetar("doctor"),
    )


def objects_missing(missing: Sequence[MissingObject]) -> Finding:
    """The finding names a topic and a key, so it is only for those who may see the store."""
    lost = [item for item in missing if not item.on_bookies]
    example = (lost or missing)[0]
    topics = counted(len({item.topic for item in missing}), "topic")
    return Finding(
        CRITICAL if lost else WARNING,
        FindingCode.OBJECTS_MISSING,
        f"the object store has lost or changed {counted(len(missing), 'object')} of {topics}, such"
        f" as {example.key} of {short_name(example.topic)}",
        f"the messages of {counted(len(lost), 'ledger')} cannot be read"
        if lost
        else "only the bookies have their messages",
        "remove any lifecycle rule that expires objects; then put the objects back, or restore"
        " their topics from a backup",
        magnetar("admin topics why-space", short_name(example.topic)),
    )


def deletions_failing(broker: str, pending: int, error: str) -> Finding:
    return Finding(
        WARNING,
        FindingCode.OBJECT_DELETION_FAILING,
        f"broker {broker} cannot delete the objects of {counted(pending, 'ledger')}: {error}",
        "deleted messages stay in the object store",
        "allow the broker to list and delete objects; it tries again by itself",
        magnetar("doctor"),
    )
