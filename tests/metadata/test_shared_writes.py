"""Many callers at once share their writes to one node."""

import asyncio

from metadata import paths
from metadata.embedded.store import EmbeddedStore
from metadata.ledgers import LedgerRepository
from metadata.topic_generations import TopicGenerations
from tests.metadata.paused_store import PausedStore


async def test_waiting_callers_share_one_write_even_if_the_first_is_cancelled():
    store = PausedStore(EmbeddedStore.open(None).open_session())
    ledgers, pause = LedgerRepository(store), store.pause("put", paths.NEXT_LEDGER)
    first, *others = [asyncio.create_task(ledgers.allocate()) for _ in range(101)]
    await pause.reached.wait()

    first.cancel()

    assert await asyncio.gather(*others) == list(range(100))
    assert (await store.get(paths.NEXT_LEDGER)).version == 1
    assert await ledgers.allocate() == 100


async def test_changes_during_a_write_of_the_generation_share_the_next_one():
    store = PausedStore(EmbeddedStore.open(None).open_session())
    generations, path = TopicGenerations(store), paths.topic_generation("t", "n")
    pause = store.pause("create", path)
    calls = asyncio.gather(*(generations.advance("t", "n") for _ in range(50)))
    await pause.reached.wait()

    pause.release()
    await calls

    assert (await store.get(path)).version == 1
