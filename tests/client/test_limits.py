"""The SDK's limits take effect, are checked, and have the documented defaults."""

import inspect
import re
from pathlib import Path
from typing import Any

import pytest

from magnetar import Client, sync
from magnetar.errors import ConnectionFailed, InvalidArgument
from magnetar.runtime.clock import SystemClock
from tests.client.memory_broker import MemoryCluster

PAGE = Path(__file__).parents[2] / "docs/reference/client_limits.md"


class SkippingClock(SystemClock):
    """Records pauses instead of waiting."""

    def __init__(self) -> None:
        self.pauses_s: list[float] = []

    def monotonic_s(self) -> float:
        return sum(self.pauses_s)

    async def sleep(self, seconds: float) -> None:
        self.pauses_s.append(seconds)


@pytest.mark.parametrize(("first_s", "expected_s"), [(10, [10, 20, 30, 30]), (90, [30] * 4)])
async def test_pauses_between_attempts_double_up_to_the_maximum(
    cluster: MemoryCluster, first_s: int, expected_s: list[int]
) -> None:
    url, clock = cluster.url, SkippingClock()
    await cluster.stop()

    async with Client(
        url,
        clock=clock,
        operation_timeout_seconds=150,
        initial_backoff_interval_ms=first_s * 1000,
        max_backoff_interval_ms=30_000,
    ) as client:
        with pytest.raises(ConnectionFailed):
            await client.create_producer("t")

    for pause_s, most_s in zip(clock.pauses_s[:4], expected_s, strict=True):
        assert most_s / 2 <= pause_s <= most_s


@pytest.mark.parametrize("together", [False, True])
async def test_a_batch_has_at_most_the_given_number_of_messages(
    client: Client, cluster: MemoryCluster, together: bool
) -> None:
    async with await client.create_producer("t", batching_max_messages=3) as producer:
        if together:
            await producer.send_many([b""] * 7)
        else:
            for _ in range(7):
                producer.send(b"")

    assert [cluster.topic("t").view(entry).count for entry in range(3)] == [3, 3, 1]


@pytest.mark.parametrize("bad", [-1, 10**9, 0.5, "100", None, True])
def test_bad_values_are_refused_through_the_blocking_client(url: str, bad: Any) -> None:
    for name in ("initial_backoff_interval_ms", "max_backoff_interval_ms"):
        with pytest.raises(InvalidArgument, match=f"{name} must be an integer from 1 to"):
            sync.Client(url, **{name: bad})
    with sync.Client(url) as client:
        with pytest.raises(InvalidArgument, match="batching_max_messages must be an integer"):
            client.create_producer("t", batching_max_messages=bad)
        if bad is not None:
            with pytest.raises(InvalidArgument, match="ack_grouping_time_ms must be an integer"):
                client.subscribe("t", "s", ack_grouping_time_ms=bad)


@pytest.mark.parametrize("kind", [Client, sync.Client])
def test_the_page_shows_the_real_defaults(kind: type) -> None:
    rows = re.findall(r"^\| `(\w+)` \| `(\w+)` \| (\S+) \|", PAGE.read_text(), re.MULTILINE)

    assert rows
    for method, argument, shown in rows:
        function = kind if method == "Client" else getattr(kind, method)
        default = inspect.signature(function).parameters[argument].default
        assert default == (None if shown == "None" else int(shown.replace(",", ""))), argument
