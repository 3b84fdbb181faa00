"""Pattern consumers learn of new and deleted topics without polling."""

from broker.protocols.pulsar.errors import PulsarCode
from broker.protocols.pulsar.topic_watches import hash_of
from tests.broker.access.conftest import made
from tests.broker.access.guarded import access, client, prepare
from tests.broker.protocols.pulsar.connecting import broker, refusal, token
from tests.broker.protocols.pulsar.raw import connected
from tests.support.waiting import eventually

__all__ = ["made"]

IN = "persistent://public/default/"


def watch(raw, pattern: str, namespace: str = "public/default", **fields):
    fields |= {"watcher_id": 1, "namespace": namespace, "pattern": pattern}
    return raw.request("watch_topics", "topics_watched", **fields)


async def change(raw) -> tuple[list[str], list[str]]:
    update = await raw.expect("topics_changed")
    return [*update.added], [*update.deleted]


def test_the_hash_is_a_crc32c_with_its_lowest_byte_first() -> None:
    assert hash_of(["123456789"]) == "839206e3"
    assert hash_of(["b", "a"]) == hash_of(["a,b"])


async def test_a_watcher_learns_of_new_grown_and_deleted_topics():
    async with broker() as (node, sdk), connected(node.pulsar_address) as raw:
        topics = sdk.admin.topics
        await topics.create("a1")
        assert (await raw.request("lookup", "lookup_result", topic=f"{IN}a[0-9]")).url

        assert (await watch(raw, f"{IN}a[0-9]")).topics == [f"{IN}a1"]
        await topics.create("b1")
        await topics.create("a2", 1)
        assert await change(raw) == ([f"{IN}a2-partition-0"], [])
        await topics.resize("a2", 2)
        assert await change(raw) == ([f"{IN}a2-partition-1"], [])
        await topics.delete("a1")
        assert await change(raw) == ([], [f"{IN}a1"])

        current = await watch(raw, f"{IN}a[0-9]", topics_hash="outdated")
        assert current.topics == [f"{IN}a2-partition-0", f"{IN}a2-partition-1"]
        assert not (await watch(raw, f"{IN}a[0-9]", topics_hash=current.topics_hash)).topics
        assert node.broker.parts.topic_watches.watchers == 1
        await raw.request("close_topic_watch", watcher_id=1)
        assert node.broker.parts.topic_watches.watchers == 0


async def test_the_lookup_of_a_pattern_creates_no_topic():
    async with broker() as (node, _), connected(node.pulsar_address) as raw:
        assert (await raw.request("lookup", "lookup_result", topic=f"{IN}a-.*")).url

        assert not (await watch(raw, f"{IN}a-.*")).topics


async def test_the_client_is_made_to_evaluate_a_pattern_with_look_around():
    pattern = f"{IN}(?!.*-DLQ).*"
    async with broker() as (node, sdk):
        async with connected(node.pulsar_address, client_version="Pulsar-Java-v4.2.4") as raw:
            assert (await watch(raw, pattern, topics_hash="mine")).topics_hash == "mine"
            assert await change(raw) == ([], [])
            await sdk.admin.topics.create("orders-DLQ")

            assert await change(raw) == ([], [])
            assert await refusal(watch(raw, pattern)) is PulsarCode.NOT_ALLOWED
        await eventually(lambda: node.broker.parts.topic_watches.watchers == 0)


async def test_an_older_client_is_refused_such_a_pattern_so_that_it_keeps_polling(caplog):
    async with (
        broker() as (node, _),
        connected(node.pulsar_address, client_version="Pulsar-Java-v3.0.7") as raw,
    ):
        assert await refusal(watch(raw, f"{IN}(?!.*-DLQ).*")) is PulsarCode.NOT_ALLOWED
        assert "subscribe at the earliest position" in caplog.text
        assert node.broker.parts.topic_watches.watchers == 0
        await watch(raw, f"{IN}.*")


async def test_a_watch_needs_a_grant_and_ends_with_it(made):
    pattern = "persistent://shop/sales/.*"
    async with (
        made.broker("b1", pulsar_port=0, access=access()) as node,
        client(node, "root") as root,
    ):
        await prepare(node)
        permissions = root.admin.permissions
        async with connected(node.pulsar_address, **token("watcher")) as raw:
            assert await refusal(watch(raw, pattern, "shop/sales")) is PulsarCode.AUTHORIZATION
            await permissions.grant("watcher", ["consume"], namespace="shop/sales")
            await watch(raw, pattern, "shop/sales")

            await permissions.revoke("watcher", namespace="shop/sales")

            await raw.until_closed()
        await eventually(lambda: node.broker.parts.topic_watches.watchers == 0)


async def test_an_older_client_keeps_polling_if_its_pattern_can_have_unsent_flags():
    async with (
        broker() as (node, _),
        connected(node.pulsar_address, client_version="Pulsar-Java-v4.0.1") as raw,
    ):
        assert await refusal(watch(raw, "public/default/orders.*")) is PulsarCode.NOT_ALLOWED
        assert (await watch(raw, f"{IN}orders.*")).topics_hash == hash_of([])
