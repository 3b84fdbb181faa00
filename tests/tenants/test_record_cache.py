"""Reading one more record must not look like a change of all the others."""

from tenants.record_cache import RecordCache


async def test_a_callback_during_the_first_read_repeats_it_and_is_not_reported():
    kept, watches, reports, values = RecordCache(10), [], [], ["new", "old"]
    kept.on_change(lambda: reports.append("changed"))

    async def read():
        if len(values) == 2:
            watches[0]()
        return values.pop()

    assert [await kept.get("a", read, watches.append) for _ in range(2)] == ["new", "new"]
    assert not reports
    watches[0]()
    assert reports == ["changed"]
