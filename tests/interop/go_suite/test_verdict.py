"""The verdict on a run of the Go client's tests."""

from tests.interop.go_suite.verdict import judge, read_baseline, read_expected_failures

BASELINE = {"TestOffline": False} | {f"Test{n}": True for n in range(10)}


def _judge(failed: set[str], expected: set[str]) -> tuple[list[str], list[str]]:
    passed = BASELINE.keys() - failed
    return judge(BASELINE, passed, expected, {"Test9"}, whole=True)


def test_expected_failures_lower_the_share():
    summary, problems = _judge({"Test0"}, {"Test0"})

    assert problems == []
    assert summary == [
        "10 of 11 tests pass (90.9%)",
        "9 of 10 tests that need a broker pass (90.0%)",
    ]


def test_a_result_that_is_not_expected_is_a_problem():
    _, problems = _judge({"Test0"}, {"Test1"})

    assert problems == ["Test0 failed", "Test1 passed; remove it from expected_failures.toml"]


def test_a_test_that_depends_on_timing_may_fail():
    _, problems = _judge({"Test9"}, set())

    assert problems == []


def test_too_many_expected_failures_are_a_problem():
    _, problems = _judge({"Test0", "Test1"}, {"Test0", "Test1"})

    assert "fewer than 90% of the tests that need a broker pass" in problems


def test_each_expected_failure_is_in_the_baseline():
    assert set.union(*read_expected_failures()) <= read_baseline().keys()
