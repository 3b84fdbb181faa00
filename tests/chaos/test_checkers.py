"""Each checker finds its own violation, and accepts valid histories."""

import pytest

from tests.chaos.workload.checkers import CHECKERS, check
from tests.chaos.workload.history import Event, Kind, message_in, payload_of

KINDS = {
    "s": Kind.SENT,
    "c": Kind.CONFIRMED,
    "x": Kind.REFUSED,
    "r": Kind.RECEIVED,
    "a": Kind.ACKNOWLEDGED,
    "L": Kind.STORED,
    "e": Kind.ERROR,
}
CASES = [
    ("ordered", "s0 c0 r0 a0 L0", ""),
    ("ordered", "s0 s1 c1 r1 L1", ""),  # the outcome of 0 is unknown
    ("ordered", "s0 s1 r0 r1 a0 r0 r1 L0 L1", ""),  # redelivered while the answer was on its way
    ("keyed", "s0 s1 r1 r0 L0 L1", ""),
    ("trimmed", "s0 c0 r0", ""),
    ("bounded", "s0 x0", ""),
    ("ordered", "s0 c0 r0", "lost"),
    ("trimmed", "s0 c0", "unseen"),
    ("ordered", "s0 L0", "unseen"),
    ("ordered", "s0 r0 L0 L0", "repeated"),
    ("trimmed", "s0 r0 r0@1", "repeated"),
    ("trimmed", "s0 s1 r0 r1@0", "overwritten"),
    ("ordered", "s0 s1 r0 r1 L1 L0", "reordered"),
    ("ordered", "s0 s1 r1 r0 L0 L1", "reordered"),
    ("keyed", "s0 s7 r7 r0 L0 L7", "reordered"),
    ("bounded", "s0 x0 r0", "read though refused"),
    ("trimmed", "r0", "damaged"),
    ("trimmed", "s0 r0 a0 s1 r1 r0", "resurrected"),
    ("delayed", "s0 r0 L0", "early"),
    ("ordered", "s0 e0", "client errors"),
    ("ordered", "s0 x0", "client errors"),
]


def history(topic, text):
    """Each word is a kind and a message, 0.1 s apart; `@` gives another entry than its number."""
    return [
        Event(
            index / 10,
            KINDS[word[0]],
            topic,
            f"p {word[1]}",
            () if word[0] in "sxe" else (1, int(word[-1]), 0),
            "s",
            "consumer",
        )
        for index, word in enumerate(text.split())
    ]


def violated(*arguments):
    return ", ".join(one.name for one in check(*arguments) if one.violations)


@pytest.mark.parametrize(("topic", "text", "expected"), CASES)
def test_a_history_gets_its_verdict(topic, text, expected):
    assert violated(history(topic, text), ["s"]) == expected


def test_every_checker_has_a_case():
    assert len({expected for *_, expected in CASES if expected}) == len(CHECKERS)


def test_a_wrong_clock_excuses_only_the_messages_of_its_time():
    events = history("delayed", "s0 r0 L0")

    assert violated(events, ["s"], [(0.05, 9)]) == ""
    assert violated(events, ["s"], [(5, 9)]) == "early"


def test_a_changed_payload_is_not_taken_for_its_message():
    assert message_in(payload_of("p 1")) == "p 1"
    assert message_in(payload_of("p 1")[:-1] + b"?") != "p 1"
