"""Topics with very many ledgers: pages beside the record, through races and crashes."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from magnetar.errors import (
    BadVersion,
    InvalidArgument,
    InvalidFrame,
    MetadataError,
    NotFound,
    NotSupported,
    SessionExpired,
)
from magnetar.ids import BrokerId, LedgerId
from metadata import paths
from metadata.embedded.store import EmbeddedStore
from metadata.ledger_pages import decode_page, encode_page
from metadata.partitioned_topics import PartitionedTopicRepository
from metadata.store import MetadataStore, child_names
from metadata.topic_nodes import TopicVersion
from metadata.topics import (
    LedgerInfo,
    Owner,
    TopicRecord,
    TopicRepository,
    decode_topic,
    encode_topic,
)
from tests.metadata.conftest import OpenSession
from tests.metadata.faulty_store import Fault, FaultyStore
from tests.metadata.paused_store import PausedStore

GOLDEN = Path(__file__).parent / "golden"
NAME = "persistent://public/default/orders"
PAGE = 3


def repository(store: Any) -> TopicRepository:
    return TopicRepository(store, PAGE)


def infos(first: int, end: int) -> tuple[LedgerInfo, ...]:
    return tuple(LedgerInfo(LedgerId(n), 10, 100, 10 * n, 5, 4) for n in range(first, end))


def record_of(first: int, end: int) -> TopicRecord:
    return TopicRecord(NAME, ledgers=infos(first, end), last_ledger_id=LedgerId(end - 1))


async def created(store: Any, end: int) -> tuple[TopicRepository, TopicRecord, TopicVersion]:
    """A topic whose ledgers are in pages as far as may be."""
    topics, record = repository(store), record_of(0, end)
    await topics.create(TopicRecord(NAME))
    return topics, record, await topics.update(record, (await topics.get(NAME))[1])


async def pages(store: Any) -> list[str]:
    return await child_names(store, paths.ledger_pages_of(NAME))


async def named(topics: TopicRepository) -> list[str]:
    return sorted(page.name for page in (await topics.peek(NAME)).pages)


# --- what is stored


def test_a_page_keeps_its_bytes() -> None:
    stored = (GOLDEN / "ledger_page.v1.json").read_bytes().rstrip(b"\n")

    assert encode_page(infos(40, 42)) == stored
    assert decode_page(stored) == infos(40, 42)
    with pytest.raises(NotSupported, match="upgrade"):
        decode_page(stored.replace(b'"v":1', b'"v":4'))


async def test_the_record_keeps_the_newest_ledgers_and_readers_get_all(
    open_session: OpenSession,
) -> None:
    store = await open_session()
    topics, record, version = await created(store, 20)

    stored = decode_topic((await store.get(paths.topic(NAME))).value)
    assert stored.ledgers == infos(15, 20)
    assert [page.first_ledger for page in stored.pages] == [0, 3, 6, 9, 12]
    assert await repository(await open_session()).get(NAME) == (record, version)
    assert await topics.list("public", "default") == [NAME]


async def test_any_change_is_read_as_written_and_leaves_no_page_behind(
    open_session: OpenSession,
) -> None:
    """Ledgers that are added, trimmed, measured later and dropped, in any order."""
    store = await open_session()
    topics, record, version = await created(store, 10)
    other, chance, next_id = repository(await open_session()), random.Random(7), 10
    for _ in range(60):
        ledgers = list(record.ledgers)
        match chance.choice(("add", "add", "trim", "measure", "drop")):
            case "add":
                count = chance.choice((1, 1, 2, 9))
                ledgers += infos(next_id, next_id + count)
                next_id += count
            case "trim":
                del ledgers[: chance.choice((1, 2, 5, 50))]
            case "measure" if ledgers:
                at = chance.randrange(len(ledgers))
                ledgers[at] = replace(ledgers[at], size_bytes=next_id)
            case "drop" if ledgers:
                del ledgers[chance.randrange(len(ledgers))]
        record = replace(record, ledgers=tuple(ledgers))
        version = await topics.update(record, version)

        assert await other.get(NAME) == (record, version)
        assert await pages(store) == await named(topics)
        assert len((await topics.peek(NAME)).ledgers) < 2 * PAGE

    await topics.delete(NAME, version)
    assert await child_names(store, paths.ledger_pages_of(NAME).rpartition("/")[0]) == []


async def test_below_the_limit_the_record_is_as_ever() -> None:
    store = EmbeddedStore.open(None).open_session()
    topics, _, version = await created(store, 20)
    short = record_of(16, 20)

    await topics.update(short, version)

    assert (await store.get(paths.topic(NAME))).value == encode_topic(short)
    assert b'"v":1' in encode_topic(short) and b"pages" not in encode_topic(short)


async def test_who_reads_no_pages_is_refused_rather_than_misled() -> None:
    store = EmbeddedStore.open(None).open_session()
    await created(store, 20)

    assert b'"v":2' in (await store.get(paths.topic(NAME))).value


async def test_a_shallow_read_of_a_record_reads_no_page_and_cannot_be_written() -> None:
    session = EmbeddedStore.open(None).open_session()
    topics, record, version = await created(session, 20)
    for name in await pages(session):
        await session.delete(paths.ledger_page(NAME, name))

    seen = await topics.peek(NAME)

    assert seen.oldest_ledger == record.oldest_ledger == 0
    assert await PartitionedTopicRepository(session).read(NAME) == seen
    with pytest.raises(InvalidArgument, match="without its old ledgers"):
        await topics.update(replace(seen, created_ms=1), version)


# --- races


async def test_who_loses_a_race_leaves_the_winners_pages_alone() -> None:
    embedded = EmbeddedStore.open(None)
    first, second = [repository(embedded.open_session()) for _ in range(2)]
    store = embedded.open_session()
    _, record, version = await created(store, 5)
    claims = [
        replace(record, ledgers=infos(0, 7), owner=Owner(BrokerId(name), name, 1))
        for name in ("b1", "b2")
    ]

    outcomes = await asyncio.gather(
        first.update(claims[0], version), second.update(claims[1], version), return_exceptions=True
    )

    (winner,) = [n for n, outcome in enumerate(outcomes) if isinstance(outcome, TopicVersion)]
    assert isinstance(outcomes[1 - winner], BadVersion)
    found, version = await first.get(NAME)
    assert found == claims[winner]
    await first.update(replace(found, ledgers=infos(0, 12)), version)
    assert await pages(store) == await named(first)


async def test_a_reader_that_meets_a_deleted_page_reads_the_newer_record() -> None:
    embedded = EmbeddedStore.open(None)
    topics, record, version = await created(embedded.open_session(), 20)
    slow = PausedStore(embedded.open_session())
    oldest = paths.ledger_page(NAME, (await topics.peek(NAME)).pages[0].name)
    pause = slow.pause("get", oldest)
    reading = asyncio.ensure_future(repository(slow).get(NAME))
    await pause.reached.wait()

    trimmed = replace(record, ledgers=infos(4, 20), trimmed_ledgers=4)
    version = await topics.update(trimmed, version)
    pause.release()

    assert await reading == (trimmed, version)


async def test_a_lost_page_is_reported_and_never_taken_for_trimmed() -> None:
    store = EmbeddedStore.open(None).open_session()
    topics, _, _ = await created(store, 20)
    await store.delete(paths.ledger_page(NAME, (await topics.peek(NAME)).pages[1].name))

    with pytest.raises(InvalidFrame, match=r"is missing from the metadata: .* restore the"):
        await topics.get(NAME)


async def test_a_write_repeated_after_it_was_applied_spares_the_pages_of_the_next() -> None:
    """Its answer was lost, so it is sent again while another owner is about to write."""
    embedded = EmbeddedStore.open(None)
    store = FaultyStore(embedded)
    topics, record, before = await created(store, 5)
    wanted = replace(record, ledgers=infos(0, 6))
    version = await topics.update(wanted, before)
    next_store = PausedStore(embedded.open_session())
    pause = next_store.pause("put", paths.topic(NAME))
    following = replace(record, ledgers=infos(0, 9))
    writing = asyncio.ensure_future(repository(next_store).update(following, version))
    await pause.reached.wait()
    assert len(await pages(store)) == 2

    store.faults[:] = [Fault.NONE, Fault.REQUEST_LOST]
    assert await topics.update(wanted, before) == version
    assert not store.faults
    pause.release()
    version = await writing

    assert await topics.get(NAME) == (following, version)


async def test_a_former_owner_of_a_deleted_topic_leaves_no_page() -> None:
    embedded = EmbeddedStore.open(None)
    store = embedded.open_session()
    topics, record, version = await created(store, 5)
    slow = PausedStore(embedded.open_session())
    pause = slow.pause("put", paths.topic(NAME))
    writing = asyncio.ensure_future(
        repository(slow).update(replace(record, ledgers=infos(0, 9)), version)
    )
    await pause.reached.wait()
    await topics.delete(NAME, version)
    pause.release()

    with pytest.raises(NotFound):
        await writing
    assert await pages(store) == []


# --- crashes


class _Crashing(FaultyStore):
    """Ends after so many writes."""

    def __init__(self, embedded: EmbeddedStore, writes: int) -> None:
        super().__init__(embedded)
        self.left = writes

    async def _with(self, faults: list[Fault], operation: Awaitable[Any]) -> Any:
        if faults is self.faults:
            self.left -= 1
        if self.left < 0:
            operation.close()  # type: ignore[attr-defined]
            raise SessionExpired("the process of a test ended")
        return await super()._with(faults, operation)


async def _crashed(
    writes: int, work: Callable[[TopicRepository, TopicVersion], Awaitable[object]]
) -> tuple[bool, MetadataStore]:
    """Whether the work got to its end, on a topic of 20 ledgers, and what it left."""
    embedded = EmbeddedStore.open(None)
    _, _, version = await created(embedded.open_session(), 20)
    store = _Crashing(embedded, writes)
    with suppress(MetadataError):
        await work(repository(store), version)
    return store.left >= 0, embedded.open_session()


async def test_a_crash_in_a_change_leaves_the_record_whole_before_or_after_it() -> None:
    old = record_of(0, 20)
    new = replace(old, ledgers=infos(7, 30), trimmed_ledgers=7)
    seen: list[TopicRecord] = []
    finished, writes = False, 0
    while not finished:
        finished, store = await _crashed(writes, lambda topics, at: topics.update(new, at))
        topics = repository(store)
        found, version = await topics.get(NAME)
        seen.append(found)
        await topics.update(replace(new, ledgers=infos(11, 40)), version)
        assert await pages(store) == await named(topics)
        writes += 1

    assert writes > 6
    assert seen == sorted(seen, key=lambda one: one.trimmed_ledgers)
    assert seen[0] == old and seen[-1] == new


async def test_a_deletion_that_crashed_can_be_gone_on_with_and_leaves_no_page() -> None:
    finished, writes = False, 0
    while not finished:
        finished, store = await _crashed(writes, lambda topics, at: topics.delete(NAME, at))
        topics = repository(store)
        try:
            _, version = await topics.get(NAME)
        except NotFound:
            pass
        else:
            await topics.delete(NAME, version)
        assert await pages(store) == []
        writes += 1

    assert writes > 6
