"""A forced deletion never reports success while the topic remains."""

from ledger.managed_log import ManagedLog
from magnetar import Client
from magnetar.errors import OperationTimeout
from metadata.topics import TopicRepository
from tests.support.cluster import InProcessCluster


async def test_a_record_that_changes_during_a_forced_deletion_is_still_deleted(monkeypatch):
    async def time_out(*_arguments, **_options):
        raise OperationTimeout("no bookie responds")

    update, conflicts = TopicRepository.update, [True]

    async def update_after_another(self, record, version):
        if record.deleting and conflicts and conflicts.pop():
            await update(self, *await self.get(record.name))
        return await update(self, record, version)

    async with (
        InProcessCluster() as made,
        made.broker("b1") as node,
        Client(f"magnetar://{node.address}") as client,
    ):
        topics = client.admin.topics
        await topics.create("orders")
        await topics.unload("orders")
        monkeypatch.setattr(ManagedLog, "open", time_out)
        monkeypatch.setattr(TopicRepository, "update", update_after_another)

        await topics.delete("orders", force=True)

        assert not conflicts
        assert not (await topics.list("public/default")).topics
