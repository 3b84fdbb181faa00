"""Topics that cannot be loaded can be given up."""

import pytest

from ledger.managed_log import ManagedLog
from magnetar import Client
from magnetar.errors import MagnetarError, OperationTimeout, RecoveryAborted
from tests.broker.machine import machine
from tests.broker.world import TOPIC


@pytest.mark.parametrize(("partitions", "error"), [
    (0, RecoveryAborted), (2, RecoveryAborted), (0, OperationTimeout)])
async def test_a_topic_that_cannot_be_loaded_is_deleted_only_by_force(
    monkeypatch, partitions, error
):
    async def lost(*_arguments, **_options):
        raise error("no bookie has the state ledger")

    async with (
        machine() as made, made.broker("b1") as node,
        Client(f"magnetar://{node.address}") as client,
    ):
        topics = client.admin.topics
        await topics.create(TOPIC, partitions=partitions)
        await client.admin.subscriptions.create(TOPIC, "s")
        await topics.unload(TOPIC)
        monkeypatch.setattr(ManagedLog, "open", lost)
        with pytest.raises(MagnetarError, match="no bookie has"):
            await topics.delete(TOPIC)

        await topics.delete(TOPIC, force=True)

        assert not (await topics.list("public/default")).topics
