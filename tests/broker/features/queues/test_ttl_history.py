"""The times to live of a queue's messages, while policies change them."""

from random import Random

import pytest

from broker.features.queues.ttl_history import MAX_STEPS, NO_TTL, TtlHistory


@pytest.mark.parametrize("is_consumed", [True, False])
def test_no_message_expires_sooner_than_it_would_have_at_its_arrival(is_consumed):
    random, history, arrived, floor = Random(1), TtlHistory((0,), (NO_TTL,)), [], 0
    for _ in range(3 * MAX_STEPS):
        ttl_ms = random.choice((0, 5, 9, NO_TTL))
        history = history.changed(ttl_ms, len(arrived), floor)
        arrived += [ttl_ms] * random.randrange(3)
        floor = min(floor + random.randrange(3) * is_consumed, len(arrived))

        waiting = range(floor, len(arrived))
        found, exact = [*map(history.at, waiting)], [max(arrived[x], ttl_ms) for x in waiting]
        assert found == exact or not is_consumed
        assert all(x <= y <= history.longest(floor) for x, y in zip(exact, found, strict=True))
        assert history.at(len(arrived)) == ttl_ms
        assert len(history.ordinals) <= MAX_STEPS
