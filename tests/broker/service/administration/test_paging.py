"""A page that is merged from the brokers' parts equals that page of the whole list."""

import random

import pytest

from broker.protocols.http.console.listing import Listing
from broker.service.administration.paging import Columns
from magnetar.admin.pages import PageRequest
from magnetar.errors import InvalidArgument

COLUMNS = Columns(lambda row: row[0], {"name": lambda row: row[0], "lag": lambda row: row[1]})
ROWS = [(f"Group-{number:03}", number % 7) for number in range(230)]


@pytest.mark.parametrize("sort", ["", "-name", "lag", "-lag"])
@pytest.mark.parametrize("search", ["", "group-1"])
def test_the_pages_of_three_brokers_are_the_whole_list_in_order(sort, search):
    rows = random.Random(1).sample(ROWS, len(ROWS))
    shares = [rows[:10], rows[10:150], rows[150:]]
    expected = [one for one in ROWS if search in one[0].lower()]
    expected.sort(key=lambda one: one["lag" in sort], reverse=sort.startswith("-"))
    found = []
    for offset in range(0, 240, 40):
        page = PageRequest(search, sort, offset, 40)
        merged = COLUMNS.merge([COLUMNS.part(one, page) for one in shares], page)
        assert (merged.page.total, merged.page.matching) == (230, len(expected))
        found += merged.rows
    assert found == expected


def test_a_row_of_two_brokers_counts_once_and_missing_brokers_are_named():
    page = PageRequest()
    parts = [COLUMNS.part(ROWS[:2], page), COLUMNS.part(ROWS[1:3], page, {"b2": "busy"})]
    merged = COLUMNS.merge(parts, page, ("b3", "b4"))
    assert (merged.rows, merged.page.total) == (tuple(ROWS[:3]), 3)
    assert merged.page.unanswered == {
        "b2": "busy",
        "b3": "it did not respond",
        "b4": "it did not respond",
    }


@pytest.mark.parametrize(
    "wrong", [{"sort": "size"}, {"limit": 0}, {"limit": 1001}, {"offset": -1}, {"offset": 20_001}]
)
def test_a_wrong_page_is_refused(wrong):
    with pytest.raises(InvalidArgument, match=next(iter(wrong))):
        COLUMNS.page_of([], PageRequest(**wrong))


async def test_the_console_shows_the_last_page_for_one_past_the_end():
    async def fetch(page):
        return COLUMNS.page_of(ROWS, page)

    listing = await Listing.fetched("groups", fetch, {"groups-page": "999999"}, COLUMNS)
    assert (listing.page, listing.pages, list(listing.rows)) == (5, 5, ROWS[200:])
