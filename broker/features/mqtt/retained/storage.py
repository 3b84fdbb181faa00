"""Moves retained messages from memory into runs, merges and reads those, and expires messages.

The topic's record lists the runs, and the ordinal below which they have all changes. The state
ledger has the later ones. A change leaves memory, and so the next snapshot, only when the record
lists a run that has it (T8).
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import replace
from itertools import batched
from typing import Final, NoReturn

from broker.features.mqtt.context import MqttContext, MqttHost
from broker.features.mqtt.retained.limit import Shares
from broker.features.mqtt.retained.runs import (
    PAGE_KEYS,
    PageSummary,
    Row,
    Run,
    RunBuilder,
    RunPage,
    summaries_in,
    take_lowest,
)
from broker.features.mqtt.retained.table import Recent, RunEntry, index_bytes
from broker.features.mqtt.state.journal import Journal
from broker.features.mqtt.state.store import MqttStore
from broker.topic.log.holes import LOST
from ledger.managed_log import ManagedLog
from magnetar.concurrency.together import all_done
from magnetar.concurrency.waiters import Waiters
from magnetar.errors import MagnetarError
from magnetar.ids import LedgerId
from magnetar.runtime.clock import yield_to_loop
from metadata.retained import RetainedLedgers, RetainedRun

RETRY_S: Final = 1.0
MERGES_AT_ONCE: Final = 2
"""More than one merge can run, so that a large merge does not delay the small ones."""
MERGE_RATIO: Final = 3
"""A run is merged with the newer ones when they have this many times its size."""
MAX_MERGED_RUNS: Final = 16
MAX_RUNS: Final = 64
"""With this many runs, the next one waits for the merges."""
MAX_REPLAY_BYTES: Final = 2 << 20
"""After a run is written, a state ledger above this size is replaced by a snapshot."""
INDEX_ENTRIES_AT_ONCE: Final = 4

_log = logging.getLogger(__name__)


class RetainedStorage:
    """Does the I/O of one topic's `RetainedTable`. The caller runs `tasks`."""

    def __init__(
        self, host: MqttHost, store: MqttStore, context: MqttContext, journal: Journal
    ) -> None:
        self._host = host
        self._store = store
        self._table = store.retained
        self._context = context
        self._journal = journal
        assert isinstance(host.log.managed, ManagedLog)  # a user name cannot choose another kind
        self._ledgers = host.log.managed.retained_store()
        self._shares = Shares.of(context.limits.retained_bytes)
        self._changed, self._expiry_due = Waiters(), asyncio.Event()
        self._writing_below = 0
        self._merging: set[Run] = set()
        self._unused = {*host.log.managed.record.retained.unfinished}
        """The unfinished ledgers that nobody writes any more."""
        self._lost: set[LedgerId] = set()
        self._failures: dict[str, str] = {}

    @property
    def problem(self) -> str:
        """What an operator has to know about, or ""."""
        if not self._lost:
            return next(iter(self._failures.values()), "")
        return (
            f"the retained MQTT messages in ledger {min(self._lost)} are lost, so subscriptions get"
            " older ones or none; bring its bookies back and unload the topic, or truncate the"
            " topic to continue without them"
        )

    def tasks(self) -> Iterable[Coroutine[object, object, NoReturn]]:
        yield self._repeat("write", self._flush)
        yield self._repeat("expire", self._expire)
        for _ in range(MERGES_AT_ONCE):
            yield self._repeat("merge", self._merge)

    def maintain(self) -> None:
        """Start removing the expired messages, and any other work that is due."""
        self._expiry_due.set()
        self._changed.wake()

    def wake(self) -> None:
        """Start writing a run, if the table has enough changes."""
        if self._is_flush_due:
            self._changed.wake()

    async def until_room(self) -> None:
        """Wait until the table can take more changes. Raises the errors of reading a ledger."""
        if not self._table.is_loaded:
            await self._load()
        await self._until_flushed()

    async def _until_flushed(self) -> None:
        if self._is_flush_due:
            self._changed.wake()
            while self._table.recent.memory_bytes >= self._shares.recent_bytes:
                await self._changed.wait()

    async def _repeat(self, verb: str, step: Callable[[], Awaitable[bool]]) -> NoReturn:
        """Run `step` forever, and retry after errors. If it returns False, wait for a change."""
        while True:
            try:
                while not (self._table.is_loaded and await step()):
                    self._failures.pop(verb, None)
                    await self._changed.wait()
                self._failures.pop(verb, None)
            except MagnetarError as error:
                problem = f"cannot {verb} retained MQTT messages now: {error}"
                if self._failures.get(verb) != problem and not self._host.closing:
                    _log.warning("%s: %s", self._host.name, problem)
                self._failures[verb] = problem
                await self._context.clock.sleep(RETRY_S)

    # --- reading

    async def _read(self, run: Run, first: int, end: int) -> list[bytes]:
        try:
            return await self._ledgers.read(run.stored.ledger_id, first, end)
        except LOST as error:
            if run in self._table.runs and run.stored.ledger_id not in self._lost:
                self._lost.add(run.stored.ledger_id)
                self._replace([run], Run(run.stored, []))
                _log.error("%s: %s (%s)", self._host.name, self.problem, error)
            raise

    async def _load(self) -> None:
        """Read the indexes, and count the changes that the state ledger had."""
        table = self._table
        for run in [*table.runs]:
            stored, pages = run.stored, list[PageSummary]()
            if not run.pages and stored.ledger_id not in self._lost:
                for first in range(stored.index_entry, stored.entries, INDEX_ENTRIES_AT_ONCE):
                    end = min(first + INDEX_ENTRIES_AT_ONCE, stored.entries)
                    for data in await self._read(run, first, end):
                        pages += summaries_in(data)
                self._replace([run], Run(stored, pages))
        for number, row in enumerate(table.recent.rows.values(), 1):
            table.recent.count(row.key, table.size_in_runs(row.key), len(row.message))
            if number % PAGE_KEYS == 0:
                await yield_to_loop()
        table.is_loaded = True
        self._changed.wake()

    async def fetch_all(self, places: Iterable[RunEntry]) -> dict[RunEntry, RunPage | bytes]:
        """Cache and return the entries whose runs still exist. Raises LedgerError."""
        found: dict[RunEntry, RunPage | bytes | None] = {x: self._table.cached(x) for x in places}

        async def add(place: RunEntry) -> None:
            found[place] = await self._fetch(place)

        await all_done([add(place) for place, one in found.items() if one is None])
        return {place: one for place, one in found.items() if one is not None}

    async def _fetch(self, place: RunEntry) -> RunPage | bytes | None:
        """Cache and return an entry, or None if its run is gone. Raises LedgerError."""
        if (content := self._table.cached(place)) is not None or place.run not in self._table.runs:
            return content
        try:
            [data] = await self._read(place.run, place.entry, place.entry + 1)
        except MagnetarError:
            if place.run in self._table.runs:
                raise
            return None
        content = RunPage(data) if place.is_page else data
        if place.run in self._table.runs and self._table.cached(place) is None:
            self._table.cache(place, content, self._shares.cache_bytes)
        return content

    # --- writing

    @property
    def _is_flush_due(self) -> bool:
        """Whether the recent changes are large, or have removed most of what the runs have."""
        table = self._table
        return table.recent.memory_bytes >= self._shares.flush_bytes or (
            table.recent.added_messages < 0 and -table.recent.added_messages > table.messages
        )

    async def _flush(self) -> bool:
        table = self._table
        if unused := {*self._unused}:
            await self._ledgers.change(lambda now: now.without(unused))
            self._unused -= unused
            await self._ledgers.delete_removed()
            return True
        if table.writing is None:
            if not self._is_flush_due or len(table.runs) >= MAX_RUNS:
                return False
            table.writing, table.recent = table.recent, Recent()
            self._writing_below = self._store.routed_ordinal
            self._changed.wake()
        if not table.covered:
            for change in self._store.name_copies():
                self._journal.change(change)
        await self._journal.until_durable()  # a run must not be ahead of the sessions
        await self._write(_sorted_rows(table.writing), [], table.writing)
        if self._host.state.snapshots.outgrew(MAX_REPLAY_BYTES):
            await self._host.state.compact()
        return True

    async def _write(
        self, pages: AsyncIterator[list[Row]], merged: Sequence[Run], recent: Recent | None = None
    ) -> None:
        """Write a run, which replaces either the runs `merged` or the changes `recent`."""
        table, builder = self._table, RunBuilder(self._shares.block_bytes)
        is_oldest = table.runs[0] in merged if table.runs else True
        messages = sum(one.stored.added_messages for one in merged)
        added_bytes = sum(one.stored.added_index_bytes for one in merged)
        if is_oldest:
            messages = added_bytes = 0
        elif recent is not None:
            messages, added_bytes = recent.added_messages, recent.added_index_bytes
        writer = await self._ledgers.begin()
        try:
            async for rows in pages:
                for row in rows:
                    if is_oldest:
                        if not row.message:
                            continue
                        messages += 1
                        added_bytes += index_bytes(row.key, len(row.message))
                    if entries := builder.add(row):
                        for data in entries:
                            await writer.write(data)
                        await yield_to_loop()
            for data in builder.finish():
                await writer.write(data)
            await writer.close()
        except BaseException:
            writer.abandon("the run has failed or was cancelled")
            self._unused.add(writer.ledger_id)
            self._changed.wake()
            raise
        sizes = writer.entries, writer.size_bytes, builder.entries, builder.keys
        stored = RetainedRun(writer.ledger_id, *sizes, messages, added_bytes)
        replaced, covered = [one.stored for one in merged], self._writing_below if recent else 0
        await self._ledgers.change(lambda now: _with_run(now, stored, replaced, covered))
        new = [Run(stored, builder.pages)] if stored.keys else []
        if recent is None:
            self._replace(merged, *new)
        else:
            table.writing = None
            table.set_runs([*table.runs, *new], covered)
        self._changed.wake()
        await self._ledgers.delete_removed()

    def _replace(self, old: Sequence[Run], *new: Run) -> None:
        """Replace neighbouring runs in the table."""
        table, ids = self._table, [one.stored.ledger_id for one in self._table.runs]
        at = ids.index(old[0].stored.ledger_id)
        table.set_runs([*table.runs[:at], *new, *table.runs[at + len(old) :]], table.covered)
        table.drop_unused_entries()
        self._lost &= {one.stored.ledger_id for one in table.runs}

    async def forget_lost(self) -> None:
        """Remove the lost runs from the topic. Raises LedgerFenced."""
        if lost := self._lost - {one.stored.ledger_id for one in self._merging}:
            await self._ledgers.change(lambda now: now.without(lost))
            for run in [one for one in self._table.runs if one.stored.ledger_id in lost]:
                self._replace([run])
            await self._ledgers.delete_removed()

    # --- merging

    def _runs_to_merge(self) -> list[Run]:
        runs = self._table.runs
        skipped = (at for at, one in enumerate(runs) if one in self._merging or not one.pages)
        first = max(skipped, default=-1) + 1
        keys = sum(one.stored.keys for one in runs)
        if not first and keys > 2 * sum(one.stored.added_messages for one in runs):
            return runs[:MAX_MERGED_RUNS] if len(runs) > 1 else []
        sizes = [one.stored.size_bytes for one in runs]
        for at in range(first, len(runs) - 1):
            is_crowded = len(runs) - at <= MAX_MERGED_RUNS and len(runs) >= MAX_RUNS // 2
            if is_crowded or sum(sizes[at + 1 :]) >= MERGE_RATIO * sizes[at]:
                return runs[at : at + MAX_MERGED_RUNS]
        return []

    async def _merge(self) -> bool:
        if not (runs := self._runs_to_merge()):
            return False
        self._merging.update(runs)
        try:
            await self._write(self._merged_rows(runs), runs)
        finally:
            self._merging.difference_update(runs)
        return True

    async def _merged_rows(self, runs: Sequence[Run]) -> AsyncIterator[list[Row]]:
        pages, next_pages = [list[Row]() for _ in runs], [0] * len(runs)
        while True:
            for at, run in enumerate(runs):
                if not pages[at] and (number := next_pages[at]) < len(run.pages):
                    first = run.pages[number - 1].entry + 1 if number else 0
                    *values, page = await self._read(run, first, run.pages[number].entry + 1)
                    pages[at], next_pages[at] = RunPage(page).rows(first, values), number + 1
            if not any(pages):
                return
            yield take_lowest([one for one in pages if one])

    # --- expiry

    async def _expire(self) -> bool:
        """Remove the expired messages. No record is written, because any owner can repeat this."""
        await self._expiry_due.wait()
        self._expiry_due.clear()
        table, now_ms = self._table, self._context.clock.wall_ms()
        rows = [*table.recent.rows.values()] if table.recent.has_expiry else []
        for number, row in enumerate(rows, 1):
            if 0 < row.expires_ms <= now_ms and table.recent.rows.get(row.key) is row:
                table.put(Row(row.key, row.ordinal, 0, b""))
            if number % PAGE_KEYS == 0:
                await yield_to_loop()
        for run in [*table.runs]:
            for summary in [one for one in run.pages if 0 < one.expires_ms <= now_ms]:
                await yield_to_loop()
                await self._until_flushed()
                if not isinstance(
                    page := await self._fetch(RunEntry(run, summary.entry, True)), RunPage
                ):
                    break
                slots = [(key, slot) for key, slot in page.slots() if slot.expires_ms]
                for key, slot in slots:
                    if slot.expires_ms <= now_ms and table.is_current(key, run):
                        table.put(Row(key, slot.ordinal, 0, b""))
                later = (slot.expires_ms for _, slot in slots if slot.expires_ms > now_ms)
                summary.expires_ms = min(later, default=0)
        await self._until_flushed()
        return True


async def _sorted_rows(recent: Recent) -> AsyncIterator[list[Row]]:
    keys = recent.keys()
    for some in batched(keys, PAGE_KEYS, strict=False):
        yield [recent.rows[one] for one in some]


def _with_run(
    stored: RetainedLedgers, run: RetainedRun, replaced: Sequence[RetainedRun], covered: int
) -> RetainedLedgers:
    """Put a run in the place of those that it replaces, or last. An empty run is left out."""
    at = stored.runs.index(replaced[0]) if replaced else len(stored.runs)
    runs = (*stored.runs[:at], *([run] if run.keys else []), *stored.runs[at + len(replaced) :])
    return replace(stored.without({run.ledger_id}), runs=runs, covered=max(stored.covered, covered))
