"""No accepted difference hides a lost message."""

from copy import deepcopy
from dataclasses import replace

import pytest

from tests.differential import recordings
from tests.differential.command import SUBJECTS
from tests.differential.differences import accepted_in, differences, unlisted

QUORUM = {"do": "set_default_type", "queue_type": "quorum"}
REQUEUE = {"do": "settle", "outcome": "requeue"}
FULL = {"do": "declare_queue", "arguments": {"x-max-length": 2}}
PRIORITIES = {"do": "declare_queue", "arguments": {"x-max-length": 2, "x-max-priority": 9}}
URGENT = {"do": "publish", "priority": 3}
REJECTING = {"do": "set_policy", "definition": {"overflow": "reject-publish"}}
ENCRYPTED = {"do": "send", "form": "batch", "is_encrypted": True, "keys": [None]}
CONSUME = {"do": "consume"}


def is_accepted(system, steps, reference, magnetar, accepted=None):
    """Return whether the comparison passes if only the last step has these observations."""
    same = [{}] * (len(steps) - 1)
    found = differences(steps, [*same, reference], [*same, magnetar])
    assert found
    return not unlisted(found, accepted or accepted_in(SUBJECTS[system].folder))


def amqp(first="", second="", ready=0):
    """Return what two workers got, with one letter for each message, and the queue's depth."""
    seen = {"queues": {"q0": {"ready": ready}}}
    for worker, bodies in {"w0": first, "w1": second}.items():
        if bodies:
            seen[f"{worker} delivered"] = [{"body": one, "redelivered": True} for one in bodies]
    return seen


def mqtt(note, payloads, flags="qos=1"):
    return {"a": {"notes": [note], "messages": [f"x/1 {one} {flags}" for one in payloads]}}


@pytest.mark.parametrize(
    ("reference", "magnetar", "passes"),
    [
        pytest.param(amqp("abc"), amqp("cab"), True, id="another order"),
        pytest.param(amqp("a", "b"), amqp("b", "a"), True, id="another worker"),
        pytest.param(amqp("b", ready=1), amqp("a", ready=1), True, id="the other one waits"),
        pytest.param(amqp("abc"), amqp("a"), False, id="lost"),
        pytest.param(amqp("abc"), amqp("a", ready=2), False, id="not delivered"),
        pytest.param(amqp("abc"), amqp("aba"), False, id="a duplicate instead"),
        pytest.param(amqp("abc"), amqp("abd"), False, id="another message instead"),
        pytest.param(amqp("ab", "cd"), amqp("ba", "c"), False, id="lost at another worker"),
        pytest.param(amqp("ab", ready=2), amqp("ba", ready=1), False, id="lost in the queue"),
    ],
)
def test_a_requeue_may_change_only_the_order(reference, magnetar, passes):
    assert is_accepted("rabbitmq", [QUORUM, REQUEUE, CONSUME], reference, magnetar) == passes


@pytest.mark.parametrize(
    ("system", "steps", "reference", "harmless", "lossy"),
    [
        ("rabbitmq", [FULL, REQUEUE], amqp("b"), amqp("ab"), amqp("a")),
        ("rabbitmq", [PRIORITIES, URGENT, CONSUME], amqp("ab"), amqp("bc"), amqp("b")),
        ("rabbitmq", [REJECTING], amqp(ready=2), amqp(ready=3), amqp(ready=1)),
        (
            "rabbitmq",
            [QUORUM, REJECTING, {"do": "publish"}],
            {"publisher refused": ["b"]},
            {"publisher refused": ["a", "b"]},
            {},
        ),
        (
            "rabbitmq",
            [QUORUM, CONSUME],
            {"w0 dead letters": [["a", True, 1], ["b", True, 1]]},
            {"w0 dead letters": [["a", None, None], ["b", None, None]]},
            {"w0 dead letters": [["a", None, None]]},
        ),
        (
            "rabbitmq",
            [{"do": "wait_for_timers"}, {"do": "get"}],
            *({"response": {"left": count}} for count in (2, 3, 1)),
        ),
        (
            "pulsar",
            [ENCRYPTED, {"do": "redeliver"}],
            *({"s0": {"order": {"a": numbers}}} for numbers in ([1, 2], [2, 1], [2])),
        ),
        (
            "pulsar",
            [{"do": "statistics"}],
            *({"batches": {"backlog": count}} for count in (2, 6, 1)),
        ),
        (
            "kafka",
            [{"do": "list_groups"}],
            {"groups": {"g0": {"state": "Stable"}, "g1": {"state": "Empty"}}},
            {"groups": {"g0": {"state": "Stable"}}},
            {"groups": {"g1": {"state": "Empty"}}},
        ),
    ],
)
def test_an_accepted_difference_does_not_cover_a_loss(system, steps, reference, harmless, lossy):
    assert is_accepted(system, steps, reference, harmless)
    assert not is_accepted(system, steps, reference, lossy)


@pytest.mark.parametrize(
    "note",
    [
        "large message and a Receive Maximum",
        "refused message and a Receive Maximum",
        "overlap at a full client",
        "overlap while offline or in MQTT 3",
        "options are replaced",
        "full client changes a subscription",
        "smaller Receive Maximum",
    ],
)
def test_the_circumstances_of_an_mqtt_client_do_not_cover_a_loss(note):
    steps = [{"do": "connect"}]

    assert is_accepted("mosquitto", steps, mqtt(note, "ab"), mqtt(note, "abc"))
    assert not is_accepted("mosquitto", steps, mqtt(note, "ab"), mqtt(note, "a"))


def test_a_match_excuses_only_the_messages_that_it_names():
    note = "QoS 0 to a full client"
    reference = mqtt(note, "a")
    reference["a"]["messages"].append("x/1 b qos=0")

    assert is_accepted("mosquitto", [{"do": "publish"}], reference, mqtt(note, "a"))
    assert not is_accepted("mosquitto", [{"do": "publish"}], reference, mqtt(note, "b", "qos=0"))


def _without_a_message(observation, key):
    """Yield copies, each without the last message of one of the collections named `key`."""
    for name, value in observation.items() if isinstance(observation, dict) else ():
        if name.endswith(key) and value:
            fewer = deepcopy(value)
            fewer.popitem() if isinstance(fewer, dict) else fewer.pop()
            yield observation | {name: fewer}
        else:
            yield from (observation | {name: one} for one in _without_a_message(value, key))


@pytest.mark.parametrize(
    ("system", "key"),
    [
        ("kafka", "records"),
        ("mosquitto", "messages"),
        ("pulsar", "messages"),
        ("rabbitmq", "delivered"),
    ],
)
def test_not_even_a_match_for_everything_covers_a_loss(system, key):
    folder = SUBJECTS[system].folder
    careless = [replace(accepted_in(folder)[0], matches=[{"path": ".*"}])]
    losses = [
        (step, seen, lossy)
        for path in recordings.recordings_in(folder)
        for step, seen in zip(*recordings.read(path), strict=True)
        for lossy in _without_a_message(seen, key)
    ]

    assert losses
    for step, seen, lossy in losses:
        assert is_accepted(system, [step], seen, seen | {"more": 1}, careless)
        assert not is_accepted(system, [step], seen, lossy, careless), step
        assert not is_accepted(system, [step], seen, {"error": "any"}, careless), step
