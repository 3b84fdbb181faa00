"""The topic matcher against a reference, and the names of queues' topics."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.features.queues.routing.matchers import TopicMatcher
from broker.features.queues.routing.names import named_topic
from broker.features.queues.routing.values import Binding
from magnetar.topic import TopicName

KEYS = st.lists(st.sampled_from(["a", "b", "", "*", "#", "a*"]), max_size=6).map(".".join)


def matches(pattern: list[str], words: list[str]) -> bool:
    if not pattern:
        return not words
    if pattern[0] == "#":
        return any(matches(pattern[1:], words[skip:]) for skip in range(len(words) + 1))
    return bool(words) and pattern[0] in ("*", words[0]) and matches(pattern[1:], words[1:])


def words_of(key: str) -> list[str]:
    return key.split(".") if key else []


@pytest.mark.extended
@given(st.lists(KEYS, unique=True, max_size=12), st.integers(0, 12), st.lists(KEYS, max_size=8))
def test_the_topic_matcher_equals_a_reference(patterns, removed, keys):
    matcher, bindings = TopicMatcher(), [Binding("x", "q", one) for one in patterns]
    for binding in bindings:
        matcher.add(binding)
    for binding in bindings[:removed]:
        matcher.remove(binding)

    for key in keys:
        wanted = [x for x in bindings[removed:] if matches(words_of(x.routing_key), words_of(key))]
        assert sorted(matcher.match([key], {})) == sorted(wanted)
    assert bool(bindings[removed:]) or not matcher._root.children


def test_many_wildcards_cause_no_backtracking():
    matcher = TopicMatcher()
    matcher.add(Binding("x", "q", "#.a." * 60 + "b"))

    assert not [*matcher.match([".".join("a" * 127)], {})]


PARTS = ["_", "%", "25", "/", " ", ".", "-partition-1", "\0", "é" * 60, "a", "\u2028"]


@given(st.sets(st.lists(st.sampled_from(PARTS), min_size=1, max_size=5).map("".join)))
def test_each_queue_has_a_valid_topic_of_its_own(names):
    topics = {named_topic("t/n", one) for one in names}

    assert len(topics) == len(names)
    for topic in topics:
        assert TopicName.parse(topic.full) == topic and topic.partition < 0
        assert not topic.local.startswith("__")
