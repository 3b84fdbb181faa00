"""The window on a model of a link, in virtual time."""

import heapq
from typing import NamedTuple

import pytest

from magnetar.wire.link_window import LinkWindow, part_bytes

MBIT = 125_000
SECONDS = 100


class Outcome(NamedTuple):
    shares: list[float]
    """What each sender got of the link's rate."""
    longest_wait_s: float


def run(rate_bytes, round_trip_s, *, senders=1, in_bursts=False) -> Outcome:
    """With `in_bursts`, what a sender writes at one moment is reported only as a whole."""
    windows = [LinkWindow() for _ in range(senders)]
    in_flight = [0] * senders
    delivered = [0] * senders
    reports = [(float(sender), sender, 0.0, []) for sender in range(senders)]
    free_s = longest_wait_s = 0.0
    while reports[0][0] < SECONDS:
        now_s, sender, sent_s, sizes = heapq.heappop(reports)
        window = windows[sender]
        times = {"now_s": now_s, "wall_ms": int(now_s * 1000)}
        for size_bytes in sizes:
            window.delivered(size_bytes, sent_s=sent_s, **times)
        in_flight[sender] -= sum(sizes)
        delivered[sender] += sum(sizes)
        parts = []
        while in_flight[sender] < window.size_bytes(**times):
            parts.append(part_bytes(window.size_bytes(**times)))
            in_flight[sender] += parts[-1]
        for sizes in [parts] if in_bursts and parts else [[one] for one in parts]:
            free_s = max(free_s, now_s) + sum(sizes) / rate_bytes
            heapq.heappush(reports, (free_s + round_trip_s, sender, now_s, sizes))
        longest_wait_s = max(longest_wait_s, free_s - now_s)
    return Outcome([one / rate_bytes / SECONDS for one in delivered], longest_wait_s)


@pytest.mark.parametrize(
    ("mbit", "round_trip_s"), [(0.5, 0.001), (2, 0.08), (20, 0.2), (1_000, 0.2), (1_000, 0.001)]
)
def test_one_sender_fills_a_link_and_keeps_its_queue_short(mbit, round_trip_s):
    [share], longest_wait_s = run(mbit * MBIT, round_trip_s)

    assert share > 0.95
    assert longest_wait_s < 1


def test_senders_that_share_a_link_all_get_a_part_of_it():
    shares, longest_wait_s = run(20 * MBIT, 0.2, senders=3)

    assert sum(shares) > 0.95
    assert min(shares) > 0.2
    assert longest_wait_s < 1


def test_reports_that_come_in_bursts_do_not_let_the_queue_grow():
    assert run(2 * MBIT, 0.08, in_bursts=True).longest_wait_s < 1
