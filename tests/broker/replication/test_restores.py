"""Sites that are restored from a backup, or built again."""

from __future__ import annotations

from tests.broker.replication.backups import settle, two_sites


async def test_new_messages_of_a_restored_origin_are_neither_duplicates_nor_acknowledged(tmp_path):
    async with two_sites(tmp_path) as (east, west):
        await east.publish("early")
        backup = await east.back_up()
        await east.publish("lost1", "lost2")
        await east.consume(3)
        await settle(east, west)

        await east.restore(backup)
        await east.publish("new")
        await settle(east, west)

        assert await west.texts() == ["early", "lost1", "lost2", "new"]
        assert await east.backlog() == await west.backlog() == ["new"]
