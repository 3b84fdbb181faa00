"""Checks of rates, quotas, counts and sizes."""

import time
from base64 import b64encode
from collections.abc import Callable
from functools import partial
from random import Random

from broker.topic.memory.share import Account
from magnetar import ConsumerType
from magnetar.errors import BacklogQuotaExceeded
from tenants.policies import MAX_MESSAGE_SIZE_BYTES
from tests.ports.case import BOTH, GROUP, OTHER_GROUP, OTHER_TOPIC, TOPIC, Case, refusal_of
from tests.ports.drivers import WAIT_S
from tests.ports.permissions import SCHEMA, creates
from tests.ports.rules import rule

SIZE_BYTES = 1_000
PAYLOAD = b"x" * SIZE_BYTES
DAY_S = 86_400
"""A period in which a rate allows nothing but its first burst during a test."""
ALLOWED, OFFERED = 3, 10
PER_S = 2


def limit(*policies: str, name: str = ""):
    """Register a check of policies, for a user who may use the whole namespace."""

    def register(check: Callable[[Case], None]):
        def granted(case: Case) -> None:
            case.grant(*BOTH)
            case.soon_allowed(case.publishes)
            check(case)

        rule(name or f"`{policies[0]}`", *policies)(granted)
        return check

    return register


def refuses_until(case: Case, action: Callable[[], object], lift: Callable[[], object]) -> None:
    case.soon_refused(action)
    lift()
    case.soon_allowed(action)


@limit(name="`memory_budget_bytes`")
def memory_budget(case: Case) -> None:
    writes = case.cluster.nodes[1].broker.memory.writes
    account = Account(writes, case.tenant)

    async def hold(size_bytes: int) -> None:
        account.set(size_bytes)

    case.cluster.run(hold(writes.max_bytes))
    try:
        case.publishes()  # a small message to a quiet topic does not wait
        before = case.stats().messages
        publishing = case.in_background(partial(case.publishes, size=100_000))
        case.until(lambda: case.tenant in dict([*writes._waiting]), "the producer waits")
        assert case.stats().messages == before
    finally:
        case.cluster.run(hold(0))
    publishing.result(WAIT_S)


# --- sizes and schemas


@limit("max_message_size_bytes")
def message_size(case: Case) -> None:
    case.set(max_message_size_bytes=20_000)
    large = partial(case.publishes, size=30_000)
    case.soon_refused(large)
    case.publishes(size=10_000)
    case.set(max_message_size_bytes=None)
    case.soon_allowed(large)


@limit(name="messages of up to 24 MiB reach consumers")
def large_messages(case: Case) -> None:
    case.set(max_message_size_bytes=MAX_MESSAGE_SIZE_BYTES)
    large = b64encode(Random(1).randbytes(MAX_MESSAGE_SIZE_BYTES * 3 // 4 - SIZE_BYTES))
    poll, found = case.client().consume(TOPIC, GROUP), []
    case.delivers(poll)

    case.feed(large, b"last")

    case.until(lambda: found.extend(poll()) or len(found) >= 2, "both messages arrive")
    assert set(found) == {large, b"last"}


@limit("schema_validation_enforced")
def schema_validation(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    case.admin.schemas.upload(case.full(OTHER_TOPIC), SCHEMA)
    case.set(OTHER_TOPIC, schema_validation_enforced=True)
    lift = partial(case.set, OTHER_TOPIC, schema_validation_enforced=None)
    refuses_until(case, partial(case.publishes, OTHER_TOPIC), lift)


@limit("encryption_required")
def encryption(case: Case) -> None:
    (connected := case.client()).publish(TOPIC, b"x")
    case.set(encryption_required=True)
    case.soon_refused(partial(connected.publish, TOPIC, b"x"))
    refuses_until(case, case.publishes, partial(case.set, encryption_required=None))


@limit("auto_create_subscriptions")
def auto_subscription(case: Case) -> None:
    case.set(OTHER_TOPIC, auto_create_subscriptions=False)
    case.add_topic(OTHER_TOPIC)
    assert refusal_of(partial(subscribes, case, OTHER_TOPIC))
    case.admin.subscriptions.create(case.full(OTHER_TOPIC), GROUP)
    case.consumes(OTHER_TOPIC)


# --- counts


def creates_nothing_until(case: Case, lift: Callable[[], object]) -> None:
    assert refusal_of(partial(creates, case))
    assert OTHER_TOPIC not in case.topics()
    lift()
    case.soon_allowed(partial(creates, case))


@limit("auto_create_topics")
def auto_creation(case: Case) -> None:
    case.set("", auto_create_topics=False)
    creates_nothing_until(case, partial(case.set, "", auto_create_topics=None))


@limit("max_topics_per_namespace")
def topics_per_namespace(case: Case) -> None:
    case.set("", max_topics_per_namespace=1)
    creates_nothing_until(case, partial(case.set, "", max_topics_per_namespace=None))


@limit("max_producers_per_topic")
def producers_per_topic(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    case.set(OTHER_TOPIC, max_producers_per_topic=1)
    with case.root.create_producer(case.full(OTHER_TOPIC)) as first:
        refuses_until(case, partial(case.publishes, OTHER_TOPIC), first.close)


@limit("max_producers_per_topic", name="`max_producers_per_topic` counts each client")
def each_producer_counts(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    case.set(OTHER_TOPIC, max_producers_per_topic=1)
    first = case.client()
    for _ in range(2):  # a link between brokers learns of the policy from its first response
        first.publish(OTHER_TOPIC, b"x")
    refuses_until(case, partial(case.publishes, OTHER_TOPIC), first.close)


def consumers(case: Case, policy: str) -> None:
    case.set(**{policy: 1})
    name = case.client().subscription_of(GROUP)
    with case.root.subscribe(case.full(), name, consumer_type=ConsumerType.Shared) as first:
        case.soon_refused(partial(subscribes, case))
        first.close()
    case.soon_allowed(case.consumes)


def subscribes(case: Case, topic: str = TOPIC) -> None:
    with case.connected() as client:
        client.consume(topic, GROUP)


for _policy in ("max_consumers_per_topic", "max_consumers_per_subscription"):
    limit(_policy)(partial(consumers, policy=_policy))


@limit("max_consumers_per_topic", name="`max_consumers_per_topic` counts each client")
def each_consumer_counts(case: Case) -> None:
    case.set(max_consumers_per_topic=1)
    (first := case.client()).consume(TOPIC, OTHER_GROUP)
    refuses_until(case, partial(subscribes, case), first.close)


@limit("max_subscriptions_per_topic")
def subscriptions_per_topic(case: Case) -> None:
    case.admin.topics.create(case.full(OTHER_TOPIC))
    case.admin.subscriptions.create(case.full(OTHER_TOPIC), OTHER_GROUP)
    case.set(OTHER_TOPIC, max_subscriptions_per_topic=1)

    def subscribe() -> None:
        with case.connected() as client:
            client.declare(OTHER_TOPIC)
            client.consume(OTHER_TOPIC, GROUP)

    assert refusal_of(subscribe)
    case.set(OTHER_TOPIC, max_subscriptions_per_topic=None)
    case.soon_allowed(subscribe)


# --- expiry


def scan_for_expiry(case: Case) -> None:
    for node in [*case.cluster.nodes] * 2:
        case.cluster.run(node.broker.topic_scanner.expire())


@limit(
    "subscription_expiry_ms",
    "delete_inactive_topics",
    "inactive_topic_ms",
    "inactive_topic_mode",
    name="a consumer keeps its topic and its subscription from expiring",
)
def consumer_prevents_expiry(case: Case) -> None:
    with case.connected() as client:
        poll = client.consume(TOPIC, GROUP)
        case.delivers(poll)
        case.admin.topics.truncate(case.full())
        names = case.admin.subscriptions.list(case.full())
        case.admin.subscriptions.create(case.full(), OTHER_GROUP)
        case.admin.topics.create(case.full(OTHER_TOPIC))
        case.set(
            "",
            subscription_expiry_ms=1,
            delete_inactive_topics=True,
            inactive_topic_ms=0,
            inactive_topic_mode="subscriptions_caught_up",
        )

        def only_the_unused_are_deleted() -> bool:
            scan_for_expiry(case)
            left = case.admin.subscriptions.list(case.full())
            return OTHER_TOPIC not in case.topics() and left == names

        case.until(only_the_unused_are_deleted, "the unused topic and subscription are deleted")
        case.delivers(poll)


# --- backlog quotas


def exceed_quota(case: Case, **policies) -> Callable[[], object]:
    """Give the topic a backlog above a quota. Return a function that removes the quota."""
    case.admin.subscriptions.create(case.full(), OTHER_GROUP)
    case.feed(PAYLOAD, PAYLOAD)
    case.set(**policies)
    case.until(lambda: case.stats().blocked, "the quota is exceeded")
    return partial(case.set, **dict.fromkeys(policies))


def rejects(case: Case, policy: str) -> None:
    lift = exceed_quota(case, backlog_quota_policy="producer_reject", **{policy: 1})
    stored = case.stats().messages
    assert refusal_of(case.publishes)
    assert case.stats().messages == stored
    lift()
    case.soon_allowed(case.publishes)


for _policy in ("backlog_quota_bytes", "backlog_quota_age_ms"):
    limit(_policy, "backlog_quota_policy")(partial(rejects, policy=_policy))


@limit("backlog_quota_policy", name="`backlog_quota_policy` holds producers")
def holds(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    (client := case.client()).publish(TOPIC, b"x")
    lift = exceed_quota(case, backlog_quota_bytes=1, backlog_quota_policy="producer_hold")
    stored = case.stats().messages
    held = case.in_background(partial(client.publish, TOPIC, b"x"))
    try:
        for _ in range(3):  # these start later, and need a login too
            case.publishes(OTHER_TOPIC)
        assert not held.done()
        assert case.stats().messages == stored
    finally:
        lift()
    held.result(WAIT_S)
    assert case.stats().messages == stored + 1


@limit("backlog_quota_bytes", name="a backlog quota counts what a consumer has not acknowledged")
def backlog_of_consumer(case: Case) -> None:
    case.set(backlog_quota_bytes=3 * SIZE_BYTES, backlog_quota_policy="producer_reject")
    case.delivers(case.client().consume(TOPIC, GROUP, acknowledge=False))

    def is_rejected() -> bool:
        try:
            case.feed(PAYLOAD)
        except BacklogQuotaExceeded:
            return True
        return False

    case.until(is_rejected, "the quota is exceeded")
    assert case.stats().holds, "the quota counts messages that nobody needs"


# --- rates


def publishes_slowly(case: Case, burst_s: int = 1) -> None:
    """See that no more messages are stored than `PER_S`, its burst and one in debt allow."""
    (client := case.client()).publish(TOPIC, b"x")
    started_s = time.monotonic()
    for stored in range(1, (burst_s + 2) * PER_S + 2):
        client.publish(TOPIC, PAYLOAD)
        assert stored <= PER_S * (time.monotonic() - started_s + burst_s) + 1


@limit("publish_rate_messages")
def publish_rate_messages(case: Case) -> None:
    case.set(publish_rate_messages=PER_S)
    publishes_slowly(case)


@limit("publish_rate_bytes")
def publish_rate_bytes(case: Case) -> None:
    case.set(publish_rate_bytes=PER_S * SIZE_BYTES)
    publishes_slowly(case)


def holds_back(case: Case, *, acknowledge: bool = True, consumers: int = 1, **policies) -> None:
    """See that a group gets only the allowed messages, and the rest once the policies are gone.

    A message of a topic without the policies, which is sent later, shows that time has passed.
    """
    case.add_topic(limited := "limited")
    case.set(limited, **policies)
    polls = [
        case.client().consume(limited, GROUP, acknowledge=acknowledge) for _ in range(consumers)
    ]
    found = set()

    def received() -> int:
        found.update(*(poll() for poll in polls))
        return len(found)

    case.feed(*(b"%d" % number + PAYLOAD for number in range(OFFERED)), topic=limited)
    case.until(received, "a message arrives")
    case.consumes(group=OTHER_GROUP)
    assert max(received() for _ in range(3)) <= ALLOWED + 1
    case.set(limited, **dict.fromkeys(policies))
    case.until(lambda: received() == OFFERED, "the other messages arrive")


for _rate in ("dispatch_rate", "subscription_dispatch_rate"):
    for _unit, _amount in (("messages", ALLOWED), ("bytes", ALLOWED * SIZE_BYTES)):
        _policies = {f"{_rate}_{_unit}": _amount, f"{_rate}_period_s": DAY_S}
        limit(*_policies)(partial(holds_back, **_policies))

for _policy in ("max_unacked_messages_per_consumer", "max_unacked_messages_per_subscription"):
    limit(_policy)(partial(holds_back, acknowledge=False, **{_policy: ALLOWED}))


@limit(name="a subscription's consumers share its limits")
def shared_limits(case: Case) -> None:
    rate = {"subscription_dispatch_rate_messages": ALLOWED}
    holds_back(case, **rate, subscription_dispatch_rate_period_s=DAY_S, consumers=2)


@limit("subscribe_rate", "subscribe_rate_period_s")
def subscribe_rate(case: Case) -> None:
    case.set(subscribe_rate=2, subscribe_rate_period_s=DAY_S)
    for _ in range(2):
        subscribes(case)
    client = case.client()
    client.retry_after_s = 2
    third = case.in_background(partial(refusal_of, partial(client.consume, TOPIC, GROUP)))
    try:
        case.until(lambda: "subscribe_rate" in str(case.stats().blocked), "the consumer waits")
        assert not third.done() or third.result()
    finally:
        case.set(subscribe_rate=None)
    third.result(WAIT_S)
    client.close()
    case.soon_allowed(case.consumes)
