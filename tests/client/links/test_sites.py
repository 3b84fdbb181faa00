"""A client with two sites. They do not replicate here, so that their ids and names collide."""

import pytest

from magnetar import Client, InitialPosition, MessageId
from magnetar.errors import InvalidArgument, NotOwner, NotSupported, SiteChanged, TopicNotFound
from magnetar.links import sites as sites_module
from magnetar.links.service_url import ServiceUrl
from magnetar.links.site_choice import SiteChoice
from magnetar.runtime.clock import SystemClock
from magnetar.wire import broker_pb2 as pb
from tests.broker.peers.sites import sites, stored
from tests.support.waiting import eventually

EARLIEST = {"initial_position": InitialPosition.Earliest}


@pytest.fixture
async def both(monkeypatch, counted_ledger_ids):
    monkeypatch.setattr(sites_module, "PROVIDER_INTERVAL_S", 0.01)
    async with sites("east", "west", joined=False) as found:
        yield found


def client_of(east, west, **options) -> Client:
    return Client(f"{east.url};{west.url}", site_switch_seconds=0, **options)


async def publish(site, *payloads: bytes, name: str = ""):
    async with await site.client.create_producer("t", name) as producer:
        return [await producer.send(payload) for payload in payloads]


async def backlog(site) -> int:
    return (await site.admin.subscriptions.stats("t", "s")).backlog_messages


@pytest.mark.parametrize("text", ["magnetar://a,b:1;c", "magnetar://a,b:1/; magnetar://c/"])
def test_semicolons_separate_sites(text):
    assert ServiceUrl.parse(text).sites == (("a:6650", "b:1"), ("c:6650",))


def test_urls_joined_by_a_comma_are_refused_with_the_right_form():
    with pytest.raises(InvalidArgument, match="semicolons between sites"):
        ServiceUrl.parse("magnetar://a,magnetar://b")


@pytest.mark.parametrize("text", ["magnetar://a;", "magnetar://a;magnetar+tls://b"])
def test_a_site_that_is_empty_or_has_another_scheme_is_refused(text):
    with pytest.raises(InvalidArgument, match="invalid service URL"):
        ServiceUrl.parse(text)


def test_a_site_is_left_only_after_it_has_failed_for_the_set_time():
    choice = SiteChoice(2, 10)
    choice.responded(0, 0)
    choice.failed(0, 1, 9)
    choice.responded(0, 9)
    choice.failed(0, 10, 19)
    assert choice.next == 0
    choice.failed(0, 19, 20)
    assert choice.next == 1
    choice.declined(1, 20)
    assert choice.next == 0


def test_a_client_does_not_return_before_the_set_time():
    choice = SiteChoice(2, 10)
    choice.responded(0, 0)
    choice.declined(0, 1)
    assert choice.responded(1, 2)
    assert not choice.responded(0, 3)
    choice.declined(1, 11)
    choice.prefer(0, 11)
    assert choice.next == 1
    choice.declined(1, 12)
    assert choice.next == 0


@pytest.mark.parametrize("name", ["", "billing"])
async def test_messages_are_not_taken_for_duplicates_of_an_earlier_producer(both, name):
    east, west = both
    await publish(west, b"0", b"1", b"2", name=name)
    async with client_of(east, west) as client:
        producer = await client.create_producer("t", name)
        await producer.send(b"in the east")
        east.node.broker.registry.all()[0].closing = True
        in_flight = producer.send(b"3", partition_key="k")
        await eventually(lambda: in_flight._batch.encoded)
        await east.node.abort()
        await in_flight
        await producer.send(b"4")
    assert await stored(west.client, "t") == [b"0", b"1", b"2", b"3", b"4"]


@pytest.mark.parametrize("pulls", [False, True])
async def test_an_id_of_one_site_acknowledges_nothing_at_the_other(both, pulls):
    east, west = both
    assert await publish(east, b"east") == await publish(west, b"west")
    async with client_of(east, west) as client:
        subscribe = client.create_puller if pulls else client.subscribe
        consumer = await subscribe("t", "s", **EARLIEST)

        async def receive():
            return (
                (await consumer.pull(1, wait_millis=9_000))[0]
                if pulls
                else (await consumer.receive(9_000))
            )

        old = await receive()
        await east.node.abort()
        await consumer.acknowledge(old)
        new = await receive()
        await consumer.acknowledge(old.message_id)
        await consumer.acknowledge_cumulative(old)
        assert (old.data, new.data, await backlog(west)) == (b"east", b"west", 1)
        await consumer.acknowledge(new.message_id)
        assert await backlog(west) == 0


async def test_a_provider_moves_open_streams_and_a_reader_says_why_it_ends(both):
    east, west = both
    chosen = {"public/default": 1}
    async with client_of(east, west, site_provider=chosen.get) as client:
        producer = await client.create_producer("t")
        await producer.send(b"west")
        reader = await client.create_reader("t", InitialPosition.Latest)
        chosen["public/default"] = 0
        with pytest.raises(SiteChanged, match="other ids"):
            await reader.read_next(9_000)
        await producer.send(b"east")
        with pytest.raises(NotSupported, match="only to the site that issued"):
            await producer.cancel(await producer.send(b"later", deliver_after=600))
        with pytest.raises(InvalidArgument, match="site_provider must return 0 to 1"):
            await client.create_producer("some/other/namespace")
    assert [await stored(site.client, "t") for site in both] == [[b"east"], [b"west"]]


@pytest.mark.parametrize("route", [(0, 1), (0, 1, 0)])
async def test_an_id_from_before_a_move_is_not_used_by_a_later_consumer_or_reader(both, route):
    assert await publish(both[0], b"east") == await publish(both[1], b"west")
    chosen, ids = {}, []
    async with client_of(*both, site_provider=chosen.get) as client:
        for site in route:
            chosen["public/default"] = site
            async with await client.subscribe("t", "s", **EARLIEST) as consumer:
                ids.append((await consumer.receive(9_000)).message_id)
        consumer = await client.subscribe("t", "s")
        reader = await client.create_reader("t", ids[-1])
        for old in (ids[-2], MessageId.deserialize(ids[-2].serialize())):
            await consumer.acknowledge(old)
            assert await backlog(both[route[-1]]) == 1
            for use in (consumer.seek, reader.seek, lambda at: client.create_reader("t", at)):
                with pytest.raises(SiteChanged):
                    await use(old)
        await consumer.seek(ids[-1])
        await consumer.seek(MessageId.earliest)


@pytest.mark.parametrize("served, raised", [(True, NotOwner), (False, TopicNotFound)])
async def test_a_client_does_not_stay_with_a_site_that_lacks_the_namespace(served, raised):
    choosing = sites_module.Sites(ServiceUrl.parse("magnetar://a:1;b:1"), 0, None, SystemClock())
    errors = {"b:1": TopicNotFound("not replicated")}

    async def ask(addresses):
        if addresses[0] in errors:
            raise errors[addresses[0]]
        return addresses[0], pb.LookupReply()

    if served:
        await choosing.look_up("t", ask)
    errors["a:1"] = NotOwner("restarting")
    for kind in (NotOwner, raised):
        with pytest.raises(kind):
            await choosing.look_up("t", ask)
    del errors["a:1"]
    assert (await choosing.look_up("t", ask))[0] == "a:1"


async def test_a_reader_asks_its_own_site_whether_messages_are_left(both):
    await publish(both[1], b"west")
    async with client_of(*both, site_provider=lambda _: 1) as client:
        reader = await client.create_reader("t", InitialPosition.Latest)
        await reader.seek(2**50)
        assert not await reader.has_message_available()
