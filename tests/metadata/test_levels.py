"""Formats are written only once every registered process reads them."""

from magnetar.ids import BookieId, BrokerId
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.bookies import BookieRegistration, decode_bookie, encode_bookie
from metadata.brokers import BrokerRegistration, decode_broker, encode_broker
from metadata.levels import FIRST_LEVEL, GONE_S, LEVEL, MINIMUM, SteadyLevel, common_level
from tests.metadata.previous_level import PREVIOUS_LEVEL, previous_level

__all__ = ["previous_level"]

HERE = Address("host", 1)


def broker(level: int) -> BrokerRegistration:
    return BrokerRegistration(BrokerId("b"), "life", HERE, level=level)


def bookie(level: int) -> BookieRegistration:
    return BookieRegistration(BookieId("b"), HERE, None, level=level)


def test_a_level_is_announced():
    assert decode_broker(encode_broker(broker(7), 1)).level == 7
    assert decode_bookie(encode_bookie(bookie(7), 1)).level == 7


def test_a_process_that_announces_none_reads_the_first_level():
    stored = b'{"address":"host:1","id":"b","incarnation":"life","v":1}'

    assert decode_broker(stored).level == decode_bookie(stored).level == FIRST_LEVEL


def test_the_oldest_process_decides():
    assert common_level([broker(LEVEL + 1), bookie(LEVEL), broker(LEVEL + 2)]) == LEVEL


def test_no_level_is_below_the_minimum():
    level = SteadyLevel(SystemClock())

    assert common_level([]) == common_level([broker(LEVEL), bookie(1)]) == MINIMUM
    level.hold(MINIMUM - 1, 0)
    assert level.update([broker(LEVEL)]) == MINIMUM
    assert level.update([broker(LEVEL), broker(MINIMUM - 1)]) == MINIMUM


def test_an_older_process_that_is_gone_for_a_moment_still_decides(previous_level):
    clock = SystemClock()
    now_s = 0.0
    clock.monotonic_s = lambda: now_s  # type: ignore[method-assign]
    level = SteadyLevel(clock)
    assert level.update([]) == PREVIOUS_LEVEL
    assert level.update([broker(LEVEL)]) == LEVEL
    assert level.update([broker(LEVEL), broker(PREVIOUS_LEVEL)]) == PREVIOUS_LEVEL

    now_s = 10 * GONE_S
    assert level.update([broker(LEVEL)]) == PREVIOUS_LEVEL
    now_s += GONE_S - 1
    assert level.update([broker(LEVEL)]) == PREVIOUS_LEVEL
    now_s += 1
    assert level.update([broker(LEVEL)]) == LEVEL
    assert level.update([broker(LEVEL), broker(PREVIOUS_LEVEL)]) == PREVIOUS_LEVEL
