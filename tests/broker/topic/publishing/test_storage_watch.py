"""Producers are notified of the reason when nothing can be stored."""

from types import SimpleNamespace

import pytest

from broker.topic.publishing import storage_watch
from ledger.wire import Status
from tests.broker.world import Publisher, world
from tests.support.waiting import eventually


async def test_producers_hear_which_bookies_are_missing_and_go_on_when_they_are_back(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(storage_watch, "REPORT_AFTER_S", 0.01)
    async with world() as made:
        node = await made.broker()
        publisher, told = await Publisher.open(node), list[str]()
        publisher.session.on_held_up = told.append
        await publisher.publish(b"stored")
        for name in ("k1", "k2"):
            made.ground.bookies[name].add_status = Status.READ_ONLY
            await made.ground.register(name, incarnation="full", read_only=True)

        publisher.session.publish(publisher.batch(b"waits"))
        await eventually(lambda: bool(told))
        assert "needs 2 bookies" in told[0] or "ack quorum is 2" in told[0]
        assert "bookie k1 is read-only" in told[0] and "bookie k2 is read-only" in told[0]
        assert "messages wait to be stored" in caplog.text

        for name in ("k1", "k2"):
            made.ground.bookies[name].add_status = None
            await made.ground.register(name, incarnation="free")
        await eventually(lambda: len(publisher.receipts) == 2)
        await eventually(lambda: "messages are stored again" in caplog.text)
        assert len(told) <= 3, "once for each reason"


@pytest.mark.parametrize("stored", ["message", "delayed message"])
async def test_a_failure_just_before_a_check_is_reported_only_if_it_lasts(stored: str) -> None:
    schedule, told = SimpleNamespace(last_confirmed=0), list[str]()
    managed = SimpleNamespace(
        last_confirmed=0, schedule=schedule, blocked_reason=None, record=SimpleNamespace(name="t")
    )
    watch = storage_watch.StorageWatch(SimpleNamespace(managed=managed), lambda: 1, told.append)
    watch.appended()

    def check(reason: str | None) -> list[str]:
        (managed if stored == "message" else schedule).last_confirmed += 1
        managed.blocked_reason = reason
        watch.close()
        watch._check()
        return told

    assert check("a bookie failed") == check(None) == check("a bookie failed") == []
    assert check("a bookie failed") == ["a bookie failed"]
    assert check(None) == ["a bookie failed", ""]
    watch.close()
