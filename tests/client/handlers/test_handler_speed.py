"""How many messages a listener prefetches, given the durations of its calls."""

import pytest

from magnetar.handlers.handler_speed import HandlerSpeed
from magnetar.receiving.consumer_options import SHARED_QUEUE_SIZE


def run_calls(speed, *, count, call_s, now_s=100.0, pause_s=0.0):
    for _ in range(count):
        speed.began(now_s)
        now_s += call_s
        speed.ended(now_s)
        now_s += pause_s
    return now_s


@pytest.mark.parametrize("concurrency", [1, 8])
def test_at_first_it_is_what_can_begin(concurrency):
    speed = HandlerSpeed(concurrency)
    assert speed.wanted == concurrency

    for _ in range(concurrency):
        speed.began(1.0)

    assert speed.wanted == 0


@pytest.mark.parametrize(
    ("call_s", "expected"), [(0, SHARED_QUEUE_SIZE), (1 / 64, 64), (0.5, 2), (30, 0)]
)
@pytest.mark.parametrize("pause_s", [0, 60])
def test_it_is_a_second_of_work_however_rare_messages_are(call_s, expected, pause_s):
    speed = HandlerSpeed(1)

    speed.began(run_calls(speed, count=500, call_s=call_s, pause_s=pause_s))

    assert speed.wanted == expected


def test_one_quick_call_does_not_fetch_a_backlog():
    speed = HandlerSpeed(1)

    run_calls(speed, count=1, call_s=0.0001)

    assert speed.wanted < 10


def test_it_falls_while_a_slow_call_is_still_running_and_recovers():
    speed = HandlerSpeed(1)
    now_s = run_calls(speed, count=2_000, call_s=0.0001)
    speed.began(now_s)

    for waited_s in (0.25, 0.5, 2):
        speed.estimate(now_s + waited_s)
    assert speed.wanted == 0

    speed.ended(now_s + 2)
    run_calls(speed, count=500, call_s=0.0001, now_s=now_s + 2)
    assert speed.wanted == SHARED_QUEUE_SIZE
