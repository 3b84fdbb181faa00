"""Commands that discard messages say how many."""

import asyncio
import json

import pytest

from magnetar import ConsumerType, InitialPosition
from magnetar.admin import sync
from magnetar.admin.backlog_values import DiscardPreview
from magnetar.admin.resource_document import Plan, Remark
from magnetar.admin.topic_values import GroupStats, TopicStats
from magnetar.cli.admin import policy_discards, subscriptions
from magnetar.errors import (
    ConnectionFailed,
    CorruptRecord,
    InvalidArgument,
    RequestFailed,
)
from magnetar.sync import Client
from tests.client.cli.admin_shell import shell
from tests.client.cli.terminal import terminal
from tests.client.one_message import send_one
from tests.support.cluster import InProcessCluster

pytestmark = pytest.mark.extended

__all__ = ["shell", "terminal"]

FUTURE = "2999-01-01T00:00"


@pytest.fixture
def client(url):
    with Client(url) as client:
        yield client


@pytest.fixture
def orders(client):
    """Partitions of 7 and 3 messages, of which `billing` has acknowledged offsets 0 and 4 of 0."""
    client.admin.topics.create("orders", 2)
    for name in ("billing", "archive"):
        client.admin.subscriptions.create("orders", name)
    for number, messages in enumerate((7, 3)):
        with client.create_producer(f"orders-partition-{number}") as producer:
            for _ in range(messages):
                producer.send(b"order")
    with client.subscribe("orders-partition-0", "billing") as consumer:
        received = [consumer.receive(30_000) for _ in range(7)]
        for offset in (0, 4):
            consumer.acknowledge(received[offset])
    assert backlog(client) == 8
    return client


def backlog(client) -> int:
    return client.admin.subscriptions.stats("orders", "billing").backlog_messages


@pytest.fixture
def failing_count(monkeypatch):
    def unknown(*_, **__):
        raise CorruptRecord("the topic is damaged")

    monkeypatch.setattr(sync.Subscriptions, "preview_discard", unknown)


@pytest.mark.parametrize(
    ("line", "asked", "key", "messages"),
    [
        ("subscriptions skip orders billing 4", "7 messages", "messages", 7),
        ("subscriptions clear-backlog orders billing", "8 messages", "messages", 8),
        ("subscriptions expire orders billing 1h", "0 messages", "messages", 0),
        ("subscriptions delete orders billing", "8 messages", "messages", 8),
        (
            "subscriptions seek orders billing latest",
            "8 messages and repeats 0",
            "skipped_messages",
            8,
        ),
        (f"subscriptions seek orders billing {FUTURE}", "8 messages", "skipped_messages", 8),
        (
            "subscriptions seek orders billing 1h",
            "0 messages and repeats 2",
            "repeated_messages",
            2,
        ),
        (
            "subscriptions seek orders-partition-0 billing offset:3",
            "2 messages and repeats 1",
            "skipped_messages",
            2,
        ),
        ("topics truncate orders", "10 messages", "messages", 10),
        ("topics delete orders --force", "10 messages", "messages", 10),
    ],
)
def test_the_question_and_the_result_have_the_count(orders, shell, line, asked, key, messages):
    assert f"which discards {asked}" in str(shell.error(line))
    assert backlog(orders) == 8
    assert shell.json(f"{line} --yes")[key] == messages


def test_a_result_in_text_has_the_count_on_stderr(orders, shell):
    moved = shell.run("subscriptions seek orders-partition-0 billing offset:3 --yes")
    deleted = shell.run("subscriptions delete orders archive --yes")

    assert "this discards 2 messages and repeats 1" in moved.stderr
    assert deleted.stderr == "deleted subscription archive of orders\ndiscarded 10 messages\n"
    assert moved.stdout == deleted.stdout == ""


def test_an_expiry_does_not_count_the_messages_that_consumers_hold(orders):
    admin = orders.admin.subscriptions
    with orders.subscribe("orders-partition-1", "billing") as consumer:
        for _ in range(3):
            consumer.receive(30_000)

        preview = admin.preview_discard("orders", "billing", older_than_ms=0)

        assert preview == DiscardPreview(5)
        assert admin.expire("orders", "billing", 0) == 5


def test_clearing_counts_the_delayed_messages_that_it_drops(orders):
    with orders.create_producer("orders") as producer:
        producer.send(b"later", deliver_after=3600)
    admin = orders.admin.subscriptions
    orders.admin.policies.set({"clear_backlog_drops_delayed": False}, topic="orders")
    assert admin.preview_discard("orders", "billing") == DiscardPreview(8)

    orders.admin.policies.set({"clear_backlog_drops_delayed": None}, topic="orders")

    assert admin.preview_discard("orders", "billing") == DiscardPreview(9)
    assert admin.clear_backlog("orders", "billing") == 9


def test_the_members_of_a_broadcast_group_are_added(client, shell):
    for name in ("a", "b"):
        client.subscribe(
            "prices", "caches", consumer_type=ConsumerType.Broadcast, consumer_name=name
        ).close()
    send_one(client, "prices", b"1")

    for verb in ("delete", "clear-backlog"):
        line = f"subscriptions {verb} prices caches"
        assert "discards 2 messages" in str(shell.error(line))
        assert "discards 1 message;" in str(shell.error(f"{line} --member a"))


def test_a_preview_takes_one_change(orders):
    with pytest.raises(InvalidArgument, match="only one of"):
        orders.admin.subscriptions.preview_discard("orders", "billing", skip=1, older_than_ms=1)


async def test_a_preview_adds_the_partitions_of_all_brokers():
    def preview(url):
        with Client(url) as client:
            client.admin.topics.create("wide", 8)
            client.admin.subscriptions.create("wide", "s")
            for number in range(8):
                send_one(client, f"wide-partition-{number}", b"")
            assert len({one.owner for one in client.admin.topics.stats("wide").partitions}) == 2
            return client.admin.subscriptions.preview_discard(
                "wide", "s", seek_to=InitialPosition.Latest
            )

    async with InProcessCluster(brokers=("b1", "b2")) as cluster:
        url = f"magnetar://{cluster.brokers['b1'].address}"
        assert await asyncio.to_thread(preview, url) == DiscardPreview(8)


def test_no_discard_allows_only_a_replay(orders, shell):
    error = shell.error("subscriptions seek orders-partition-0 billing offset:3 --no-discard --yes")
    assert "it discards 2 messages" in str(error)
    assert backlog(orders) == 8

    shell.text("subscriptions seek orders billing 1h --no-discard --yes")
    assert backlog(orders) == 10


@pytest.mark.parametrize("place", ["latest", FUTURE])
def test_no_discard_refuses_to_pass_the_messages_that_arrive_meanwhile(orders, shell, place):
    orders.admin.subscriptions.clear_backlog("orders", "billing")

    error = shell.error(f"subscriptions seek orders billing {place} --no-discard --yes")

    assert "arrive meanwhile" in str(error)


def test_a_failed_count_gives_an_upper_bound(orders, shell, failing_count):
    assert "up to 2 messages" in str(shell.error("subscriptions skip orders billing 1"))
    assert "up to 8 messages" in str(shell.error("subscriptions seek orders billing 1h"))
    refusal = shell.error("subscriptions seek orders billing 1h --no-discard --yes")
    assert isinstance(refusal, CorruptRecord)

    assert shell.json("subscriptions seek orders billing latest --yes")["skipped_messages"] is None
    assert backlog(orders) == 0


def test_a_topic_that_cannot_be_counted_is_still_deleted(orders, shell, monkeypatch):
    def fail(*_):
        error = ConnectionFailed("too few bookies")
        error.from_broker = True
        raise error

    monkeypatch.setattr(sync.Topics, "stats", fail)

    assert "unknown number of messages (too few bookies)" in str(
        shell.error("topics delete orders")
    )
    assert shell.json("topics delete orders --force --yes")["messages"] is None


@pytest.mark.parametrize(
    ("option", "level", "answer"),
    [
        ("--cluster", "the whole cluster", "cluster"),
        ("--namespace public/default", "namespace public/default", "public/default"),
        ("--topic orders", "topic orders", "orders"),
    ],
)
def test_a_policy_that_discards_asks_on_a_terminal(orders, shell, terminal, option, level, answer):
    line = f"policies set message_ttl_ms=1h {option}"

    done = shell.run(line)

    assert "not confirmed" in str(done.exception)
    assert f"policies of {level}, and can discard up to 10 messages" in done.stderr
    assert "orders (10 messages, backlog 10): the time to live is shorter" in done.stderr
    assert not any(
        x.value
        for x in orders.admin.policies.effective(topic="orders")
        if x.name == "message_ttl_ms"
    )
    terminal.append(answer)
    assert shell.json(line)["message_ttl_ms"] == 3_600_000


@pytest.mark.parametrize(
    "words",
    [
        "max_producers_per_topic=5 --cluster",
        "message_ttl_ms=1h --topic empty",
        "message_ttl_ms=1h --topic missing",
    ],
)
def test_a_harmless_policy_needs_no_consent(orders, shell, words):
    orders.admin.topics.create("empty")

    done = shell.run(f"policies set {words}")

    assert done.exit_code == 0
    assert "can discard" not in done.stderr


def test_a_script_needs_yes_for_a_policy_that_discards(orders, shell):
    line = "policies set message_ttl_ms=1h --topic orders --json"
    assert "can discard up to 10 messages; add --yes" in str(shell.error(line))
    assert orders.admin.policies.get(topic="orders") == {}

    done = shell.run(f"{line} --yes")

    assert json.loads(done.stdout) == {"message_ttl_ms": 3_600_000}
    assert "the change is made, and can discard up to 10 messages" in done.stderr


def test_removing_a_policy_that_kept_messages_needs_consent(orders, shell):
    shell.text("policies set message_ttl_ms=0 --topic orders")
    shell.text("policies set message_ttl_ms=1h --namespace public/default")

    assert "add --yes" in str(shell.error("policies set message_ttl_ms= --topic orders"))
    assert orders.admin.policies.get(topic="orders") == {"message_ttl_ms": 0}


def test_a_policy_is_refused_if_the_brokers_cannot_plan_it(orders, shell, monkeypatch):
    async def refuse(*_):
        return Plan(mistakes=[Remark(("tenants", "public"), "the role may not plan")])

    monkeypatch.setattr(policy_discards, "plan_document", refuse)

    assert "may not plan" in str(shell.error("policies set message_ttl_ms=1h --topic orders"))
    assert orders.admin.policies.get(topic="orders") == {}
    shell.text("policies set message_ttl_ms=1h --topic orders --yes")


def test_topics_beyond_the_limit_are_named_without_a_count(orders, shell, monkeypatch):
    monkeypatch.setattr(policy_discards, "MAX_COUNTED_TOPICS", 0)

    done = shell.run("policies set message_ttl_ms=1h --cluster --yes")

    assert "an unknown number of messages" in done.stderr
    assert "orders (not counted)" in done.stderr


def test_a_policy_whose_check_fails_needs_consent(orders, shell, monkeypatch):
    async def fail(*_):
        raise RequestFailed("the metadata store does not respond")

    monkeypatch.setattr(policy_discards, "plan_document", fail)

    error = shell.error("policies set message_ttl_ms=1h --cluster")

    assert "an unknown number of messages (the check failed: the metadata store" in str(error)


def test_the_backlog_at_risk_includes_that_of_kafkas_groups(orders, shell, monkeypatch):
    async def with_group(_, topics, __):
        groups = (GroupStats("analytics", 7),)
        return {name: TopicStats(name, messages=10, groups=groups) for name in topics}

    monkeypatch.setattr(policy_discards, "_stats_of", with_group)

    done = shell.run("policies set message_ttl_ms=1h --topic orders")

    assert "orders (10 messages, backlog 7)" in done.stderr


def test_the_default_list_of_topics_names_other_namespaces(client, shell):
    for namespace in ("public/empty", "public/shop"):
        client.admin.namespaces.create(namespace)
    client.admin.topics.create("public/shop/orders")

    done = shell.run("topics list")

    assert done.stdout == ""
    assert done.stderr.startswith(
        "no topics in public/default; there are topics in public/shop, so"
    )
    assert shell.run("topics list public/empty").stderr == "no topics in public/empty\n"


def test_an_expiry_spares_what_reaches_the_age_during_its_question(orders, shell, monkeypatch):
    times_ms = [1_800_000_000_000]

    def answer_a_minute_later(_yes, what, *_, **__):
        assert "from before 2027-01-15 08:00:00" in what
        times_ms.append(times_ms[0] + 60_000)

    monkeypatch.setattr(subscriptions, "now_ms", lambda: times_ms[-1], raising=False)
    monkeypatch.setattr(subscriptions, "confirm_discard", answer_a_minute_later)

    assert shell.json("subscriptions expire orders billing 0s") == {"messages": 0}
    assert backlog(orders) == 8


def test_the_question_of_a_seek_names_its_target(orders, shell):
    assert " UTC, which discards" in str(shell.error("subscriptions seek orders billing 1h"))
    assert "before you confirm" in str(shell.error("subscriptions seek orders billing latest"))


def test_the_question_names_the_queue_that_a_deletion_ends(client, shell):
    client.admin.queues.create("jobs")

    for line in ("topics delete jobs --force", "subscriptions delete jobs queue"):
        assert "and the queue jobs" in str(shell.error(line))
