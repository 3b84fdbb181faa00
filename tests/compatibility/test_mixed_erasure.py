"""An erasure with real processes and ZooKeeper, while the bookies are upgraded."""

import pytest

from magnetar import Client
from magnetar.errors import StorageError
from server.local.commands import tree_environment
from tests.compatibility.mixed import new_broker, old_cluster

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]
SECRET = b"my account number is 4711"


async def test_an_erasure_names_the_old_bookies_and_succeeds_after_their_upgrade(tmp_path):
    def with_secret():
        files = (path for path in cluster.directory.rglob("*") if path.is_file())
        return [path for path in files if SECRET in path.read_bytes()]

    with old_cluster(tmp_path) as cluster, new_broker(cluster) as url:
        async with Client(url) as client:
            async with await client.create_producer("erased") as producer:
                await producer.send(SECRET)
            await client.admin.topics.delete("erased", force=True)

            with pytest.raises(StorageError, match=r"bookie-1: its release .* upgrade it"):
                await client.admin.ledgers.erase()
            assert with_secret()

            cluster.environment = tree_environment()
            for name in cluster.bookie_names:
                cluster.kill(name)
                cluster.restart(name)

            assert (await client.admin.ledgers.erase()).bookies == 3
            assert with_secret() == []
