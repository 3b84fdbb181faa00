"""Concurrent lookups share a call, and each has its own outcome."""

import asyncio
from collections import Counter

import pytest

from broker.protocols.rpc.lookup_service import MAX_REQUEST_BYTES, LookupService
from magnetar import Client
from magnetar.errors import OperationTimeout, Unauthorized
from magnetar.links.owner_lookup import LOOKUP_TOPICS, Owner
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.lookup_topics import MAX_LOOKUPS
from tests.broker.served import served
from tests.broker.world import TOPIC, world
from tests.support.waiting import eventually

TOPICS = [f"{TOPIC}-{number}" for number in range(10)]


@pytest.fixture
def calls(monkeypatch):
    counts = Counter()
    for name in ("lookup", "lookup_topics"):
        serve = getattr(LookupService, name)

        async def counted(service, frame, context, name=name, serve=serve):
            counts[name] += 1
            return await serve(service, frame, context)

        monkeypatch.setattr(LookupService, name, counted)
    return counts


@pytest.fixture
async def server(calls):
    async with world() as made, served(made) as running:
        yield running


def start_lookups(client: Client) -> list[asyncio.Task[Owner]]:
    return [asyncio.create_task(client._connections.lookup.owner_of(topic)) for topic in TOPICS]


async def test_a_slow_or_forbidden_topic_does_not_affect_the_others_of_its_call(server, calls):
    may_continue = asyncio.Event()

    async def permit(_principal, _operation, resource):
        if resource.topic.endswith("-0"):
            await may_continue.wait()
        if resource.topic.endswith("-1"):
            raise Unauthorized("not this topic")

    server.node.broker.permit = permit
    async with Client(server.url) as client:
        slow, forbidden, *others = start_lookups(client)

        assert all(owner.here for owner in await asyncio.gather(*others))
        with pytest.raises(Unauthorized):
            await forbidden
        assert not slow.done()
        may_continue.set()
        assert (await slow).here
        assert calls == {"lookup_topics": 1}


async def test_the_lookups_start_the_loads_and_do_not_wait_for_them(server):
    registry = server.node.broker.registry
    registry._load = lambda *_: asyncio.Event().wait()

    async with Client(server.url) as client:
        await asyncio.gather(*start_lookups(client))

        assert sorted(registry.busy_names()) == TOPICS


@pytest.mark.extended
async def test_a_load_that_outlasts_an_attempt_causes_no_further_lookups(
    server, calls, monkeypatch
):
    monkeypatch.setattr("magnetar.links.owner_lookup.OPENS_WITHIN_S", 3_600)
    registry = server.node.broker.registry
    load = registry._load

    async def slow_load(name, decision):
        await asyncio.sleep(3)
        return await load(name, decision)

    registry._load = slow_load
    async with Client(server.url, connection_timeout_ms=2_000) as client:
        await asyncio.gather(*map(client.create_producer, TOPICS))

    assert calls == {"lookup_topics": 1}


def hold_lookups(server) -> asyncio.Event:
    may_continue = asyncio.Event()

    async def permit(*_):
        await may_continue.wait()

    server.node.broker.permit = permit
    return may_continue


@pytest.mark.extended
async def test_a_lookup_waits_for_a_slow_broker_that_responds(server, calls, monkeypatch):
    monkeypatch.setattr("broker.protocols.rpc.lookup_service.WAITING_INTERVAL_S", 0.05)
    asyncio.get_running_loop().call_later(5, hold_lookups(server).set)

    async with Client(server.url, connection_timeout_ms=3_000) as client:
        assert (await client._connections.lookup.owner_of(TOPIC)).here

    assert calls == {"lookup_topics": 1}


async def test_a_lookup_does_not_wait_for_a_broker_that_has_lost_the_metadata(server, monkeypatch):
    monkeypatch.setattr("broker.protocols.rpc.lookup_service.WAITING_INTERVAL_S", 0.01)
    monkeypatch.setattr(type(server.node.broker._store), "silence_s", lambda _: 5.0)
    hold_lookups(server)

    async with Client(
        server.url, connection_timeout_ms=500, operation_timeout_seconds=600
    ) as client:
        with pytest.raises(OperationTimeout):
            await asyncio.wait_for(client._connections.lookup.owner_of(TOPIC), 60)


async def test_the_operation_timeout_ends_the_wait_for_a_broker_that_responds(server):
    hold_lookups(server)

    async with Client(server.url, operation_timeout_seconds=1) as client:
        with pytest.raises(OperationTimeout):
            await client.create_producer(TOPIC)


async def test_a_broker_that_responds_but_never_finishes_is_not_asked_first_again(monkeypatch):
    monkeypatch.setattr("broker.protocols.rpc.lookup_service.WAITING_INTERVAL_S", 0.01)
    async with world() as made, served(made) as stuck, served(made, "b2") as healthy:
        await healthy.node.topic()
        hold_lookups(stuck)
        url = f"{stuck.url},{healthy.address}"

        async with Client(url, operation_timeout_seconds=1) as client:
            await eventually(lambda: client.create_producer(TOPIC), ignoring=(OperationTimeout,))


@pytest.mark.extended
async def test_the_opening_of_a_stream_waits_for_a_broker_that_responds(server, monkeypatch):
    monkeypatch.setattr("broker.protocols.rpc.multiplex_call.WAITING_INTERVAL_S", 0.05)
    broker = server.node.broker
    await server.node.topic()
    open_producer = broker.open_producer
    openings = []

    async def slow_open(*arguments, **options):
        openings.append(arguments)
        await asyncio.sleep(5)
        return await open_producer(*arguments, **options)

    broker.open_producer = slow_open
    async with Client(server.url, connection_timeout_ms=3_000) as client:
        await client.create_producer(TOPIC)

    assert len(openings) == 1


async def test_a_cancelled_lookup_leaves_the_call_to_the_others(server, calls):
    may_continue = asyncio.Event()
    server.node.broker.permit = lambda *_: may_continue.wait()
    async with Client(server.url) as client:
        first, *others = start_lookups(client)
        await eventually(lambda: bool(calls))

        first.cancel()
        may_continue.set()

        assert all(owner.here for owner in await asyncio.gather(*others))


def encoded(lookups: int) -> bytes:
    request = pb.LookupTopicsRequest(lookups=[pb.LookupRequest(topic=TOPIC)] * lookups)
    return request.SerializeToString()


@pytest.mark.parametrize(
    ("frame", "codes"),
    [
        (encoded(0), []),
        (b"\xff", [pb.INVALID_FRAME]),
        (encoded(MAX_LOOKUPS + 1), [pb.INVALID_ARGUMENT]),
        (bytes(MAX_REQUEST_BYTES + 1), [pb.INVALID_ARGUMENT]),
    ],
    ids=["empty", "damaged", "too many", "too large"],
)
async def test_a_bad_request_loads_nothing(server, frame, codes):
    async with Client(server.url) as client:
        channel = await client._connections.channels.reach(str(server.node.broker.address))
        replies = [reply async for reply in channel.unary_stream(LOOKUP_TOPICS)(frame)]

    assert [pb.LookupTopicsReply.FromString(reply).error.code for reply in replies] == codes
    assert not server.node.broker.registry.all()
