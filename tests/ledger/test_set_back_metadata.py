"""Ledgers after the metadata were set back: new ids, and ensembles that are forgotten (R1, R8)."""

import pytest

from ledger.quorum import Quorums
from ledger.wire import Status
from magnetar.errors import AlreadyExists, NotEnoughBookies, NotFound
from magnetar.ids import BookieId, EntryId, LedgerId
from metadata import paths
from metadata.bookie_marks import BookieMark, BookieMarks
from metadata.bookies import BookieRepository
from metadata.ledgers import LedgerState
from metadata.restorations import Restorations
from metadata.unclaimed_ledgers import Claim, UnclaimedLedgers
from tests.ledger.cluster import Cluster, cluster, fill
from tests.ledger.memory_bookies import MemoryBookie
from tests.support.waiting import eventually

THREE = Quorums(3, 3, 2)


async def set_back(made: Cluster, path: str, value: bytes) -> None:
    """Give a node the value that it had in a backup."""
    await made.session.put(path, value, (await made.session.get(path)).version)


async def test_ids_that_bookies_know_are_not_given_again() -> None:
    async with cluster("k1", "k2", "k3") as made:
        writer = await made.store.create(THREE)
        await fill(writer, 1)
        await set_back(made, paths.NEXT_LEDGER, b'{"next":0,"v":1}')

        again = await made.new_store(seed=2).create(THREE)

        assert again.ledger_id > 1 << 32
        assert (await Restorations(made.session).read()).may_lack(writer.ledger_id)


async def test_no_ledger_is_made_before_a_bookie_has_responded() -> None:
    """Those registered may be so only in the backup."""
    async with cluster("k1", "k2", "k3") as made:
        for name in made.names:
            made.bookies[name].down = True
        with pytest.raises(NotEnoughBookies, match="none of the bookies k"):
            await made.store.create(THREE)
        made.bookies["k1"].down = made.bookies["k2"].down = False
        await fill(await made.store.create(THREE), 1)


@pytest.mark.parametrize("silent", ["", "k4", "k5"])
async def test_R8_entries_in_forgotten_ensembles_are_recovered(silent: str) -> None:
    """The ledger went on at two bookies that its record in the backup does not name."""
    async with cluster("k1", "k2", "k3", "k4", "k5") as made:
        for name in made.names:
            await BookieRepository(made.session).create_cookie(BookieId(name), b"{}")
        writer = await made.store.create(THREE)
        await fill(writer, 5)
        path = paths.ledger(writer.ledger_id)
        backup = (await made.session.get(path)).value
        first = writer.metadata.fragments[0].ensemble
        for name in first[:2]:
            made.bookies[name].down = True
        await fill(writer, 5, start=5)
        await eventually(lambda: not set(first[:2]) & set(writer.metadata.fragments[-1].ensemble))
        await fill(writer, 5, start=10)
        writer.abandon("its broker is stopped")
        await set_back(made, path, backup)
        await Restorations(made.session).note(LedgerId(1), LedgerId(2), 0)
        for name in made.names:
            made.bookies[name].down = name == silent

        reader = await made.new_store(seed=3).recover(writer.ledger_id)

        assert (reader.metadata.state, reader.last_entry) == (LedgerState.CLOSED, 14)
        for entry_id in range(15):
            (entry,) = await reader.read(EntryId(entry_id), 1, 1 << 20)
            assert entry.entry_id == entry_id


async def test_bookies_that_were_gone_before_the_ledger_was_made_are_not_waited_for() -> None:
    async with cluster("k1", "k2", "k3") as made:
        for name in ("gone1", "gone2"):
            await BookieRepository(made.session).create_cookie(BookieId(name), b"{}")
            await BookieMarks(made.session, BookieId(name)).write(BookieMark(2, 100, 5))
            made.bookies.bookies[BookieId(name)] = MemoryBookie(down=True)
        await made.ledgers.skip_to(LedgerId(5))
        writer = await made.store.create(THREE)
        await fill(writer, 3)
        writer.abandon("its broker is stopped")
        await Restorations(made.session).note(LedgerId(6), LedgerId(7), 0)

        reader = await made.new_store(seed=3).recover(writer.ledger_id)

        assert reader.last_entry == 2


async def test_a_ledger_that_was_deleted_since_the_backup_does_not_block_its_topic() -> None:
    async with cluster("k1", "k2", "k3") as made:
        writer = await made.store.create(THREE)
        await fill(writer, 3)
        writer.abandon("its broker is stopped")
        await Restorations(made.session).note(LedgerId(1), LedgerId(2), 0)
        for name in ("k1", "k2"):  # the third has not collected its garbage yet
            made.bookies[name].ledgers.clear()
            made.bookies[name].add_status = Status.NO_LEDGER

        reader = await made.new_store(seed=3).recover(writer.ledger_id)

        assert reader.last_entry == -1


async def test_a_ledger_that_its_topic_deletes_is_not_kept_for_an_operator() -> None:
    """It is among those that the backup may lack, as one that was adopted."""
    async with cluster("k1", "k2", "k3") as made:
        writer = await made.store.create(THREE)
        await fill(writer, 3)
        await writer.close()
        await Restorations(made.session).note(LedgerId(0), LedgerId(1), 0)

        await made.store.delete(writer.ledger_id)

        assert await UnclaimedLedgers(made.session).report(writer.ledger_id) is Claim.DROPPED


async def test_an_adoption_that_was_broken_off_can_be_repeated() -> None:
    async with cluster("k1", "k2", "k3") as made:
        writer = await made.store.create(THREE)
        await fill(writer, 3)
        writer.abandon("its broker is stopped")
        await Restorations(made.session).note(LedgerId(0), LedgerId(1), 0)
        await made.ledgers.delete(writer.ledger_id)
        await made.store.adopt(writer.ledger_id, THREE)  # and then the broker died

        found = await made.new_store(seed=3).adopt(writer.ledger_id, THREE)

        assert found.last_entry == 2


async def test_an_unclaimed_ledger_is_taken_once() -> None:
    async with cluster("k1") as made:
        unclaimed, ledger_id = UnclaimedLedgers(made.session), LedgerId(7)
        await unclaimed.report(ledger_id)

        await unclaimed.drop(ledger_id)

        with pytest.raises(NotFound):
            await unclaimed.drop(ledger_id)
        await unclaimed.undo_drop(ledger_id)
        assert await unclaimed.list() == [ledger_id]


async def test_a_ledger_that_has_its_own_metadata_is_neither_adopted_nor_disowned() -> None:
    async with cluster("k1", "k2", "k3") as made:
        writer = await made.store.create(THREE)
        await fill(writer, 3)

        with pytest.raises(AlreadyExists):
            await made.store.adopt(writer.ledger_id, THREE)
        await made.store.undo_adoption(writer.ledger_id)

        await fill(writer, 1, start=3)
        assert await made.store.exists(writer.ledger_id)
