"""`magnetar restore` says what will expire, and restores what is intact in a damaged backup."""

import pytest

from magnetar import InitialPosition
from magnetar.errors import MagnetarError
from server import parts
from server.tools.restore import RestoreCommand
from tests.broker.service.restoring.support import WAIT_MS, back_up, backlog, send
from tests.compatibility.write_protocols import running
from tests.memory_objects import flipped
from tests.server.commands import run, succeed
from tests.support.waiting import eventually

BLOCKS = [b"block %d" % number + bytes(5_000) for number in range(4)]


def serving(data):
    options = {"backup_store": str(data.with_name("store"))}
    stores = parts.ObjectStores.of(options, create_folders=True)
    return running(data, stores, **{"offload.block_bytes": 4_096})


def damage(store, text: bytes) -> None:
    for segment in store.glob("backups/*/ledgers/*/*"):
        if text in (data := segment.read_bytes()):
            segment.write_bytes(flipped(data, data.index(text)))


@pytest.mark.extended
async def test_expiry_needs_a_choice_and_can_be_suspended_during_or_after_the_restore(tmp_path):
    async with serving(tmp_path / "data") as server:
        await send(server.client, "t", b"old")
        await server.client.admin.policies.set({"message_ttl_ms": 1}, topic="t")
        for scope in ({"topic": "t"}, {"namespace": "public/default"}):
            await server.client.admin.policies.set({"expiry_suspended": False}, **scope)
        await back_up(server.client)
    after = "--data", str(tmp_path / "after")
    status, _, errors = run("restore", str(tmp_path / "store"), *after)
    assert status == 1 and "the policy message_ttl_ms (public/default/t); add" in errors
    assert not (tmp_path / "after").exists()
    succeed("restore", tmp_path / "store", *after, "--no-suspend-expiry")
    succeed("cluster", "suspend-expiry", *after)
    said = succeed("restore", tmp_path / "store", "--data", tmp_path / "during", "--suspend-expiry")
    assert "Expiry is suspended" in said and "expire at once" not in said
    for name in ("after", "during"):
        async with serving(tmp_path / name) as server:
            found = await backlog(server.client, "t", initial_position=InitialPosition.Earliest)
            assert found == [b"old"]


@pytest.mark.extended
async def test_damaged_states_and_ledgers_are_restored_up_to_the_damage(tmp_path):
    async with serving(tmp_path / "data") as server:
        client = server.client
        await client.admin.topics.create("state", partitions=1)
        await client.admin.subscriptions.create("state", "lost-one")
        await send(client, "state", b"plain")
        transaction = client.transaction()
        await send(client, "state", b"aborted", transaction=transaction)
        await transaction.abort()
        for topic in ("open", "closed"):
            await (await client.subscribe(topic, "s")).close()
            await send(client, topic, *BLOCKS)
        await client.admin.topics.unload("closed")
        await back_up(client)
    for text in (b"lost-one", b"block 2"):
        damage(tmp_path / "store", text)

    status, said, _ = run(
        "restore", f"{tmp_path}/store", f"--data={tmp_path}/new", "--skip-damaged"
    )
    assert status == 1 and said.count("from entry 2 on") == 2 and "state is damaged" in said
    async with serving(tmp_path / "new") as server:
        client = server.client
        assert await backlog(client, "state", "lost-one") == [b"plain"]
        assert "expiry is suspended for state" in str(await client.admin.diagnose())
        assert await backlog(client, "open") == BLOCKS[:2]
        await send(client, "closed", b"new")
        async with await client.create_reader("closed") as reader:
            assert [(await reader.read_next(WAIT_MS)).data for _ in range(2)] == BLOCKS[:2]

            async def reports_loss() -> bool:
                with pytest.raises(MagnetarError) as raised:
                    await reader.read_next(200)
                return "lost" in str(raised.value)

            await eventually(reports_loss)
        await back_up(client)


async def test_a_ledger_that_peers_refill_is_left_out_as_a_whole(tmp_path, monkeypatch):
    monkeypatch.setattr("ledger.backup.restore_reader.FIRST_DELAY_S", 0.001)
    async with serving(tmp_path / "data") as server:
        admin = server.client.admin
        for topic in ("local", "shared"):
            await send(server.client, topic, *BLOCKS)
            await admin.topics.unload(topic)
        await admin.clusters.rename("east")
        await admin.clusters.create("west", f"magnetar://{server.http}")
        await admin.policies.set({"replication_clusters": "east,west"}, topic="shared")
        await back_up(server.client)
    damage(tmp_path / "store", b"block 2")
    options = {"data": tmp_path / "new", "store": f"{tmp_path}/store", "backup_id": ""}
    for peers, expected in (("keep", {"local"}), ("drop", {"local", "shared"})):
        command = RestoreCommand(options | {"skip_damaged": True, "peers": peers})
        _, manifest = await command.choose()
        partial = [ledger for ledger in manifest.ledgers if ledger.lost and ledger.segments]
        assert {ledger.topic.rpartition("/")[2] for ledger in partial} == expected


def test_the_start_command_has_all_options_of_the_bucket(tmp_path):
    keys = tmp_path / "keys"
    keys.write_text("aws_access_key_id = a\naws_secret_access_key = b\n")
    bucket = {
        "object_store": "s3://bucket/prod",
        "object_store_credentials": str(keys),
        "object_store_endpoint": "http://127.0.0.1:9",
        "object_store_region": "here",
    }
    command = RestoreCommand({"data": tmp_path / "new", "store": str(tmp_path), **bucket})
    assert command.store_options[::2] == [f"--{name.replace('_', '-')}" for name in bucket]
    assert command.store_options[1::2] == [*bucket.values()]
