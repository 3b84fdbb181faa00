"""The verdict on a run of the Go client's tests."""

from __future__ import annotations

from tests.interop.go_suite.verdict import judge, read_baseline, read_expected_failures

BASELINE = {"TestOffline": False, "TestTxn_Commit": True} | {f"Test{n}": True for n in range(10)}
TRANSACTIONS = {"TestTxn_Commit": "not supported"}


def _judge(failed: set[str], expected: dict[str, str]) -> tuple[list[str], list[str]]:
    passed = BASELINE.keys() - TRANSACTIONS - failed
    return judge(BASELINE, TRANSACTIONS | expected, passed, whole=True)


def test_expected_failures_lower_the_share_but_transactions_do_not():
    summary, problems = _judge({"Test0"}, {"Test0": "why"})

    assert problems == []
    assert summary == [
        "10 of 11 tests pass (90.9%), transactions aside",
        "9 of 10 tests that need a broker pass (90.0%), transactions aside",
    ]


def test_a_result_that_is_not_expected_is_a_problem():
    _, problems = _judge({"Test0"}, {"Test1": "why"})

    assert problems == ["Test0 failed", "Test1 passed; remove it from expected_failures.toml"]


def test_too_many_expected_failures_are_a_problem():
    _, problems = _judge({"Test0", "Test1"}, {"Test0": "why", "Test1": "why"})

    assert "fewer than 90% of the tests that need a broker pass" in problems


def test_each_expected_failure_is_in_the_baseline():
    assert read_expected_failures().keys() <= read_baseline().keys()
