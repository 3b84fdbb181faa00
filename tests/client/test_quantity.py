"""Spans of time and sizes as people type them, and the commands that take them."""

from typing import Any

import pytest
import typer

from magnetar.admin.policy_text import format_policy_value, parse_policy_value
from magnetar.cli.parsing import places, times
from magnetar.cli.parsing.units import in_unit
from magnetar.errors import InvalidArgument
from magnetar.quantity import count_of, span_ms, unit_of

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("text", "meant_ms"),
    [
        ("500ms", 500),
        ("90s", 90_000),
        ("90 s", 90_000),
        ("1.5h", 5_400_000),
        ("1H", HOUR_MS),
        ("1h30m", 5_400_000),
        ("5 min 20 sec", 320_000),
        ("2 Days", 48 * HOUR_MS),
        ("1w", 168 * HOUR_MS),
        (" 7d ", 168 * HOUR_MS),
        ("0", 0),
    ],
)
def test_spans_are_read_as_people_write_them(text: str, meant_ms: int) -> None:
    assert span_ms(text) == meant_ms


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("60", "write 60s, 60m, 60h or 60d"),
        ("1x", "invalid duration"),
        ("h", "invalid duration"),
        ("-1s", "invalid duration"),
        ("1,5h", "invalid duration"),
        ("", "invalid duration"),
        ("3M", "minutes or months"),
        ("0.1ms", "too small"),
        ("9" * 100 + "d", "invalid duration"),
    ],
)
def test_what_is_no_span_or_lacks_its_unit_is_refused(text: str, told: str) -> None:
    with pytest.raises(InvalidArgument, match=told):
        span_ms(text)


@pytest.mark.parametrize(
    ("name", "text", "number"),
    [
        ("retention_bytes", "10MB", 10 << 20),
        ("retention_bytes", "10 MiB", 10 << 20),
        ("retention_bytes", "10m", 10 << 20),
        ("retention_bytes", "1.5 GB", 3 << 29),
        ("retention_bytes", "4096", 4096),
        ("retention_bytes", "-1", -1),
        ("retention_minutes", "1h", 60),
        ("retention_minutes", "60", 60),
        ("message_ttl_ms", "5s", 5_000),
        ("timeout_s", "500ms", 0.5),
        ("timeout_s", "1.5", 1.5),
    ],
)
def test_a_plain_number_is_in_the_unit_of_the_name(name: str, text: str, number: float) -> None:
    unit = unit_of(name)

    assert unit is not None
    assert count_of(text, unit) == number


def test_a_name_without_a_unit_has_none() -> None:
    assert unit_of("max_ledger_entries") is None


@pytest.mark.parametrize(("given", "taken"), [("500", 500), ("5s", 5_000), (500, 500)])
def test_an_option_takes_its_own_unit_and_others(given: Any, taken: int) -> None:
    assert in_unit("wait_ms", 0)(given) == taken


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ("-1", "at least 0 and at most 60000"),
        ("2m", "at least 0 and at most 60000"),
        ("0.5", "whole"),
        ("5MB", "write"),
    ],
)
def test_an_option_says_what_it_takes(given: str, told: str) -> None:
    with pytest.raises(typer.BadParameter, match=told):
        in_unit("wait_ms", 0, 60_000)(given)


def test_an_age_needs_its_unit_unless_it_can_only_be_milliseconds() -> None:
    assert times.age_ms("1h") == times.age_ms("3600000") == HOUR_MS
    for seconds in ("60", "86400", "2592000"):
        with pytest.raises(InvalidArgument, match="has no unit"):
            times.age_ms(seconds)


@pytest.mark.parametrize("read", [times.due_ms, places.where])
def test_a_number_that_is_no_time_of_today_lacks_its_unit(read: Any) -> None:
    assert read("1769851800000") == 1_769_851_800_000
    with pytest.raises(InvalidArgument, match="write 90s"):
        read("90")
    with pytest.raises(InvalidArgument, match="seconds since 1970"):
        read("1769851800")


def test_the_time_of_an_event_may_be_any_number_but_seconds_of_today() -> None:
    assert times.time_ms("90") == 90
    with pytest.raises(InvalidArgument, match="in milliseconds, as 1769851800000"):
        times.time_ms("1769851800")


@pytest.mark.parametrize(
    ("name", "value", "written"),
    [
        ("retention_minutes", 10_080, "7d"),
        ("retention_minutes", 90, "90m"),
        ("retention_minutes", -1, -1),
        ("message_ttl_ms", 4 * HOUR_MS, "4h"),
        ("message_ttl_ms", 4 * HOUR_MS + 1, "14400001ms"),
        ("message_ttl_ms", 0, 0),
        ("dispatch_rate_period_s", 1, "1s"),
        ("retention_bytes", 10 << 30, "10GB"),
        ("retention_bytes", 2**63 - 1, "9223372036854775807B"),
        ("max_ledger_entries", 1_024, 1_024),
        ("anti_affinity_group", "7d", "7d"),
        ("auto_create_topics", True, True),
    ],
)
def test_a_formatted_policy_value_is_parsed_to_the_same_value(
    name: str, value: int | str, written: int | str
) -> None:
    assert format_policy_value(name, value) == written
    assert parse_policy_value(name, written) == value
