"""How policies, defaults and arguments combine."""

import pytest

from broker.features.queues.routing.policies import NO_POLICIES, Defaults, Policy
from broker.features.queues.routing.table import encode_table
from broker.features.queues.routing.values import Queue
from magnetar.errors import InvalidArgument

QUORUM = {"x-queue-type": "quorum"}


def policy(definition, name="p", **options) -> Policy:
    return Policy(name, definition=encode_table(definition), **options)


def queue(arguments, *items, name="a.jobs.b") -> Queue:
    policies = NO_POLICIES
    for one in items:
        one.check()
        policies = policies.changed(one)
    return Queue(name, arguments=encode_table(arguments), policies=policies)


@pytest.mark.parametrize(
    ("key", "argument", "value", "for_classic", "for_quorum"),
    [
        ("max-length", 5, 3, 3, 3),
        ("max-length", 0, 3, 0, 0),
        ("message-ttl", None, 0, 0, 0),
        ("consumer-timeout", 9, 7, 7, 7),
        ("consumer-timeout", "soon", 7, 7, 7),
        ("dead-letter-exchange", "", "x", "", ""),
        ("dead-letter-routing-key", None, "k", None, None),
        ("overflow", "drop-head", "reject-publish", "drop-head", "reject-publish"),
        ("overflow", None, "reject-publish-dlx", "reject-publish-dlx", "drop-head"),
        ("delivery-limit", -1, 4, None, 4),
        ("delivery-limit", 4, -1, 4, 4),
        ("delivery-limit", None, -5, None, None),
    ],
)
def test_an_argument_and_a_policy(key, argument, value, for_classic, for_quorum):
    for kind, expected in (({}, for_classic), (QUORUM, for_quorum)):
        rules = queue(kind | {f"x-{key}": argument}, policy({key: value})).rules
        assert getattr(rules, key.replace("-", "_")) == expected


def test_one_policy_and_one_operator_policy_apply():
    found = queue(
        {},
        policy({"expires": 1}, "low"),
        policy({"max-length": 5, "message-ttl": 2}, "high", pattern="jobs", priority=1),
        policy({"expires": 1}, "other name", pattern="^jobs", priority=2),
        policy({"expires": 1}, "other type", apply_to="quorum_queues", priority=2),
        policy({"expires": 1, "delivery-limit": 1}, "other keys", priority=2),
        policy({"max-length": 3, "message-ttl": 9}, "limits", is_operator=True),
    )
    assert found.matched == ("high", "limits", {"max-length": 3, "message-ttl": 2})


def test_defaults_fill_in_what_is_not_set():
    defaults = Defaults(delivery_limit=20, consumer_timeout_ms=5)
    own = QUORUM | {"x-delivery-limit": -1, "x-consumer-timeout": 9}
    found = [queue(one, defaults).rules for one in ({}, QUORUM, own)]
    limits = [(one.delivery_limit, one.consumer_timeout) for one in found]
    assert limits == [(None, 5), (20, 5), (None, 9)]


def test_only_the_declared_arguments_decide_whether_declarations_agree():
    queue({"x-consumer-timeout": 1}, policy({"max-length": 1})).check_same(Queue("a.jobs.b"))


@pytest.mark.parametrize("name", ["amq.delayed.x", "amq.rabbitmq.reply-to.x"])
def test_no_policy_applies_to_internal_queues(name):
    assert queue({}, policy({"max-length": 0}), name=name).rules.max_length is None


@pytest.mark.parametrize(
    "invalid",
    [
        policy({}),
        policy({"ha-mode": "all"}),
        policy({"max-length": "1"}),
        policy({"max-length": True}),
        policy({"expires": 0}),
        policy({"dead-letter-exchange": "x"}, is_operator=True),
        policy({"expires": 1}, ""),
        policy({"expires": 1}, pattern="a(?!b)"),
        policy({"expires": 1}, apply_to="topics"),
        policy({"expires": 1}, priority=1 << 31),
    ],
)
def test_an_invalid_policy_is_refused(invalid):
    with pytest.raises(InvalidArgument):
        invalid.check()
