"""The checker of transactions accepts a correct history, and finds each kind of fault."""

from itertools import count

import pytest

from broker.api.transactions import Status
from tests.sim.transactions.history import KEYS, Scan, TransactionHistory, key_of

OFFSETS = count()


@pytest.fixture
def history():
    return TransactionHistory("in", ["workers"], "a")


def run(history, told=Status.COMMITTED, topic="out", messages=2, **details):
    """Run a transaction whose client asks to commit, and return it with its values."""
    transaction = history.begin("c", **details)
    values = history.values(transaction, topic, messages)
    history.committing(transaction)
    if told is not Status.OPEN:
        history.told(transaction, told)
    return transaction, values


def deliver(history, values, site="a"):
    for value in values:
        history.received("witness", site, value, next(OFFSETS))


def only_violation(history) -> str:
    (found,) = history.check()
    return found


def test_a_correct_history_has_no_violation(history):
    _, inputs = run(history, topic="in")
    run(history, Status.ABORTED, pipeline="workers", inputs=inputs)
    run(history, Status.OPEN, pipeline="workers", inputs=inputs)
    _, outputs = run(history, Status.OPEN, pipeline="workers", inputs=inputs)
    deliver(history, inputs + outputs)
    history.scanned(Scan("reader", "out", outputs[:1]))

    assert history.check() == []


def test_a_read_before_the_request_to_commit_is_found(history):
    transaction = history.begin("c")
    history.read("reader", "a", *history.values(transaction, "out", 1))

    assert "open or aborted" in only_violation(history)


def test_a_read_of_a_transaction_whose_commit_was_refused_is_found(history):
    deliver(history, run(history, Status.ABORTED)[1])

    assert "was aborted, but is read" in only_violation(history)


@pytest.mark.parametrize("told", [Status.COMMITTED, Status.OPEN])
def test_half_a_transaction_is_found(history, told):
    _, (first, second) = run(history, told)
    deliver(history, [first])

    assert f"{second} is committed, but" in only_violation(history)


def test_a_message_that_a_peer_lacks_is_found():
    history = TransactionHistory("in", [], "ab")
    deliver(history, run(history, messages=1)[1])

    assert "site b" in only_violation(history)


def test_a_message_may_be_redelivered_but_not_stored_twice(history):
    _, (value,) = run(history, messages=1)
    for offset in (3, 3, 4):
        history.received("witness", "a", value, offset)

    assert "stored twice" in only_violation(history)


def test_an_outcome_that_changes_is_found(history):
    transaction, _ = run(history)
    history.told(transaction, Status.ABORTED)

    assert "COMMITTED, and then ABORTED" in only_violation(history)


def test_a_commit_that_nobody_asked_for_is_found(history):
    history.told(history.begin("c"), Status.COMMITTED)

    assert "never asked" in only_violation(history)


@pytest.mark.parametrize(("times", "text"), [(0, "no committed"), (2, "acknowledged by")])
def test_an_input_must_be_acknowledged_exactly_once(history, times, text):
    _, inputs = run(history, topic="in", messages=1)
    deliver(history, inputs)
    for _ in range(times):
        deliver(history, run(history, pipeline="workers", inputs=inputs)[1])

    assert text in only_violation(history)


def test_a_commit_counts_only_if_it_was_requested_before_the_next_epoch(history):
    deliver(history, run(history, epoch=1)[1])
    history.initialized(2)
    late, values = run(history, epoch=1)
    deliver(history, values)

    assert only_violation(history).startswith(f"X7 {late.name} ")


@pytest.mark.parametrize(("got", "is_final"), [(1, False), (0, True)])
def test_a_reader_that_skips_a_committed_message_is_found(history, got, is_final):
    _, values = run(history)
    deliver(history, values)
    history.scanned(Scan("reader", "out", [values[got]], is_final=is_final))

    assert f"skipped the committed {values[1 - got]}" in only_violation(history)


def test_compaction_may_remove_only_what_a_committed_message_supersedes(history):
    _, values = run(history, messages=2 * KEYS)
    run(history, Status.ABORTED, messages=2 * KEYS)
    deliver(history, values)
    latest = [*{key_of(one): one for one in values}.values()]
    history.scanned(Scan("right", "out", latest, is_compacted=True, is_final=True))
    history.scanned(Scan("wrong", "out", latest[1:], is_compacted=True, is_final=True))

    assert "wrong skipped" in only_violation(history)
