"""Formats are written only once every registered process reads them."""

from magnetar.ids import BookieId, BrokerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.bookies import BookieRegistration, decode_bookie, encode_bookie
from metadata.brokers import BrokerRegistration, decode_broker, encode_broker
from metadata.levels import FIRST_LEVEL, GONE_S, SteadyLevel, common_level

HERE = Address("host", 1)


def broker(level: int) -> BrokerRegistration:
    return BrokerRegistration(BrokerId("b"), "life", HERE, level=level)


def bookie(level: int) -> BookieRegistration:
    return BookieRegistration(BookieId("b"), HERE, None, level=level)


def test_a_level_is_announced():
    assert decode_broker(encode_broker(broker(7), 1)).level == 7
    assert decode_bookie(encode_bookie(bookie(7), 1)).level == 7


def test_a_process_that_announces_none_reads_the_first_level():
    assert b"level" not in encode_broker(broker(FIRST_LEVEL), 1)
    assert decode_broker(encode_broker(broker(FIRST_LEVEL), 1)).level == FIRST_LEVEL


def test_the_oldest_process_decides():
    assert common_level([broker(3), bookie(2), broker(5)]) == 2


def test_with_nobody_registered_only_the_first_level_is_certain():
    assert common_level([]) == FIRST_LEVEL


def test_an_older_process_that_is_gone_for_a_moment_still_decides():
    clock = SystemClock()
    now_s = 0.0
    clock.monotonic_s = lambda: now_s  # type: ignore[method-assign]
    level = SteadyLevel(clock)
    assert level.update([]) == FIRST_LEVEL
    assert level.update([broker(2)]) == 2
    assert level.update([broker(2), broker(1)]) == 1

    now_s = 10 * GONE_S
    assert level.update([broker(2)]) == 1
    now_s += GONE_S - 1
    assert level.update([broker(2)]) == 1
    now_s += 1
    assert level.update([broker(2)]) == 2
    assert level.update([broker(2), broker(1)]) == 1
