"""An owner that is dead but still registered loses its topics, and a slow one keeps them.

No session of the embedded store expires in these tests.
"""

import asyncio
from contextlib import asynccontextmanager

import aiohttp
import pytest

from broker.api.internal_topics import TRANSACTION_TOPICS
from broker.cluster.owner_calls import call_owners
from broker.cluster.ownership.ownership import (
    MAX_PROBES_PER_S,
    PROBE_KEPT_S,
    ProbeResult,
    preferred,
)
from broker.features.groups.coordinator import topic_of
from broker.features.groups.feature import group_backlogs
from broker.features.transactions.api import Action, StepResult, TransactionInfo, TransactionStep
from broker.protocols.kafka.cluster import nodes_of
from broker.protocols.kafka.messages.cluster import FindCoordinatorRequest
from broker.settings import TransactionLimits
from magnetar.errors import ConnectionFailed, NotOwner
from magnetar.runtime.network import Address
from magnetar.topic import TopicName
from tests.broker.features.transactions.conftest import OTHER, Transaction, read_all
from tests.broker.protocols.kafka.conftest import KAFKA
from tests.broker.protocols.kafka.raw import connected
from tests.broker.protocols.pulsar import raw as pulsar
from tests.broker.world import TOPIC, world
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

NAME = TopicName.parse(TOPIC)
COORDINATORS = [f"persistent://public/default/{one}" for one in TRANSACTION_TOPICS]


@pytest.fixture
async def made():
    async with world() as running:
        yield running


@pytest.fixture
async def nodes(made):
    """Two brokers, of which the second owns TOPIC. Participants rarely ask coordinators."""
    limits = TransactionLimits(resolve_interval_s=600)
    found = [await made.broker(name, transactions=limits) for name in ("b1", "b2")]
    await found[1].broker.parts.locator.open(NAME)
    return found


@asynccontextmanager
async def dead(made, node):
    node.broker.crash()
    made.nodes.remove(node)
    try:
        yield
    finally:
        made.nodes.append(node)
        await made.kill(node)


@pytest.mark.parametrize("result", [ProbeResult.REFUSED, ProbeResult.SILENT])
@pytest.mark.parametrize("coordinator", [0, 1], ids=["participant", "also coordinator"])
async def test_a_commit_does_not_wait_for_a_dead_owner(made, nodes, result, coordinator):
    survivor, owner = nodes
    for name in COORDINATORS:
        await nodes[coordinator].broker.catalog.create_topic(TopicName.parse(name))
        await nodes[coordinator].broker.parts.locator.open(TopicName.parse(name))
    transaction = await Transaction.begin(owner)
    await transaction.send(b"a")

    async with dead(made, owner):
        survivor.probe.result, transaction.node = result, survivor
        await transaction.commit()

        await eventually(lambda: survivor.broker.registry.get(TOPIC) is not None)
        await eventually(lambda: not survivor.broker.registry.get(TOPIC).log.transactions.open)
        assert await read_all(survivor) == [b"a"]


async def test_a_coordinator_that_hashing_assigns_to_a_dead_broker_is_created_elsewhere(
    made, nodes
):
    survivor, other = nodes
    brokers = survivor.broker.directory.all()
    name = next(one for one in COORDINATORS if preferred(one, brokers).broker_id == "b2")
    begin = TransactionStep(Action.BEGIN, TransactionInfo(0, timeout_ms=60_000))

    async with dead(made, other):
        survivor.probe.result = ProbeResult.REFUSED
        results = await survivor.broker.parts.transaction_router.route(begin, [name])

    assert isinstance(results[name], StepResult)


@pytest.mark.parametrize("error", [TimeoutError(), ConnectionFailed("lost")])
async def test_an_owner_that_fails_a_call_but_responds_to_the_probe_keeps_its_topics(nodes, error):
    caller, owner = nodes
    await owner.broker.parts.locator.open(TopicName.parse(OTHER))
    calls = []

    async def call(broker, topics):
        calls.append((broker.broker_id, topics))
        raise error

    failures = await call_owners(caller.broker.parts.leaders, [TOPIC, OTHER], call)

    assert calls == [("b2", [TOPIC, OTHER])]
    assert [*failures] == [TOPIC, OTHER]
    assert len(caller.probe.probed) == 1
    assert (len(caller.broker.registry), len(owner.broker.registry)) == (0, 2)


async def test_a_call_that_succeeds_probes_nothing(nodes):
    async def call(_broker, _topics):
        pass

    assert not await call_owners(nodes[0].broker.parts.leaders, [TOPIC], call)
    assert not nodes[0].probe.probed


async def test_a_silent_owner_stays_the_leader_and_is_probed_once_per_interval(nodes):
    asked, leaders = nodes[0], nodes[0].broker.parts.leaders
    asked.probe.result = ProbeResult.SILENT
    asked.clock.monotonic_s = lambda: 0.0

    assert (await leaders.leader_of(NAME)).broker_id == "b2"
    with pytest.raises(NotOwner):
        await leaders.open(NAME)
    assert asked.probe.probed == [Address("127.0.0.1", 7002)]

    asked.probe.result, asked.clock.monotonic_s = ProbeResult.REFUSED, lambda: PROBE_KEPT_S
    assert (await leaders.leader_of(NAME)).broker_id == "b1"
    assert not len(asked.broker.registry)


async def test_clients_cause_probes_only_up_to_a_rate(nodes):
    asked, leaders = nodes[0], nodes[0].broker.parts.leaders

    for number in range(10 * MAX_PROBES_PER_S):
        asked.clock.monotonic_s = lambda now_s=number * 1e-6: now_s
        assert (await leaders.current_leader_of(NAME)).broker_id == "b2"

    assert MAX_PROBES_PER_S <= len(asked.probe.probed) <= MAX_PROBES_PER_S + 1


async def test_an_owner_that_accepts_connections_again_keeps_its_topic(nodes):
    asked, leaders = nodes[0], nodes[0].broker.parts.leaders
    asked.probe.result = ProbeResult.REFUSED
    assert await leaders.is_here(NAME)

    asked.probe.result = ProbeResult.ALIVE

    with pytest.raises(NotOwner):
        await leaders.open(NAME)
    assert (await leaders.leader_of(NAME)).broker_id == "b2"


def much_later(node):
    """Let more time pass than a dead broker can stay registered."""
    now_s = node.clock.monotonic_s() + 3 * node.session.session_timeout_s
    node.clock.monotonic_s = lambda: now_s


async def test_an_owner_that_refuses_for_longer_than_a_session_lasts_keeps_its_topic(nodes, caplog):
    asked, leaders = nodes[0], nodes[0].broker.parts.leaders
    asked.probe.result = ProbeResult.REFUSED
    assert await leaders.is_here(NAME)

    for _ in range(2):
        much_later(asked)
        assert (await leaders.leader_of(NAME)).broker_id == "b2"

    with pytest.raises(NotOwner):
        await leaders.open(NAME)
    assert caplog.text.count("cannot reach broker b2 at 127.0.0.1:7002") == 1


async def test_an_owner_that_was_unreachable_and_has_responded_since_can_be_replaced(nodes):
    asked, leaders = nodes[0], nodes[0].broker.parts.leaders
    here = []

    for result in ("refused", "refused", "alive", "refused"):
        asked.probe.result = ProbeResult(result)
        much_later(asked)
        here.append(await leaders.is_here(NAME))

    assert here == [True, False, False, True]


@pytest.mark.parametrize("is_constant", [True, False], ids=["all the time", "twice"])
async def test_calls_move_no_topic_of_an_owner_that_is_silent_but_stays_registered(
    nodes, is_constant
):
    asked, leaders = nodes[0], nodes[0].broker.parts.leaders
    asked.probe.result, owner = ProbeResult.SILENT, nodes[1].broker.parts.membership.me()
    start_s = asked.clock.monotonic_s()
    for sessions in range(4) if is_constant else (0, 3):
        now_s = start_s + sessions * asked.session.session_timeout_s
        asked.clock.monotonic_s = lambda now_s=now_s: now_s
        await leaders.report_unreachable(owner, [])

    moved = await leaders.report_unreachable(owner, [TOPIC])

    assert [*moved] == ([] if is_constant else [TOPIC])


@pytest.fixture
async def survivors(monkeypatch):
    """Two real brokers. A third has died as the owner of TOPIC, and the first has group `g`."""
    monkeypatch.setattr("broker.features.groups.offset_mirror.INTERVAL_S", 0.01)
    monkeypatch.setattr("broker.protocols.rpc.administration.peers.CONNECT_TIMEOUT_S", 0.1)
    async with (
        InProcessCluster() as made,
        made.broker("b1", **KAFKA) as first,
        made.broker("b2", **KAFKA) as second,
        made.broker("b3", **KAFKA) as owner,
    ):
        await eventually(
            lambda: all(len(x.broker.directory.all()) == 3 for x in (first, second, owner))
        )
        await owner.broker.parts.locator.open(NAME)
        await first.broker.parts.locator.open(TopicName.parse(topic_of("g")))
        await owner.abort()
        owner.stop = lambda: asyncio.sleep(0)
        yield first, second
        assert len(first.broker.directory.all()) == 3


async def test_offsets_are_copied_to_a_partition_whose_owner_is_dead(survivors):
    async with connected(survivors[0].kafka_address) as raw:
        assert not await raw.commit("g", NAME.local, 0)

    def copies():
        topics = filter(None, (one.broker.registry.get(TOPIC) for one in survivors))
        return [group_backlogs(one) for one in topics]

    await eventually(lambda: copies() == [{"g": 0}])


async def test_kafka_metadata_names_a_live_leader_that_then_takes_the_partition(survivors):
    named = set()
    for node in survivors:
        async with connected(node.kafka_address) as raw:
            named.add((await raw.metadata(NAME.local)).partitions[0].leader)
    nodes = nodes_of(survivors[0].broker.directory.all(), "")
    [leader] = [one for one in survivors if {nodes[one.settings.broker_id].node_id} == named]
    assert not any(one.broker.registry.get(TOPIC) for one in survivors)

    async with connected(leader.kafka_address) as raw:
        assert not (await raw.fetch(NAME.local)).error


async def kafka_leader(node) -> str:
    async with connected(node.kafka_address) as raw:
        return node_name(node, (await raw.metadata(NAME.local)).partitions[0].leader)


async def kafka_coordinator(node) -> str:
    async with connected(node.kafka_address) as raw:
        found = await raw.call(FindCoordinatorRequest(keys=["g"]))
        return node_name(node, found.coordinators[0].node_id)


def node_name(node, node_id: int) -> str:
    nodes = nodes_of(node.broker.directory.all(), "")
    return next(name for name, one in nodes.items() if one.node_id == node_id)


async def kafka_fetch(node) -> str:
    async with connected(node.kafka_address) as raw:
        return "b2" if (await raw.fetch(NAME.local)).error else "b1"


async def pulsar_lookup(node) -> str:
    async with pulsar.connected(node.pulsar_address) as raw:
        url = (await raw.request("lookup", "lookup_result", topic=TOPIC)).url
    return "b1" if url == f"pulsar://{node.pulsar_address}" else "b2"


async def pulsar_http_lookup(node) -> str:
    url = f"http://{node.admin_address}/lookup/v2/topic/{TOPIC.replace(':/', '')}"
    async with aiohttp.ClientSession(raise_for_status=True) as http, http.get(url) as response:
        found = await response.json()
    return "b1" if found["brokerUrl"] == f"pulsar://{node.pulsar_address}" else "b2"


@pytest.mark.parametrize(
    "ask", [kafka_leader, kafka_coordinator, kafka_fetch, pulsar_lookup, pulsar_http_lookup]
)
async def test_the_first_request_after_an_owner_s_death_finds_the_survivor(monkeypatch, ask):
    monkeypatch.setattr("broker.cluster.ownership.ownership.PROBE_KEPT_S", 600)
    ports = {**KAFKA, "pulsar_port": 0}
    async with (
        InProcessCluster() as made,
        made.broker("b1", **ports) as survivor,
        made.broker("b2", **ports) as owner,
    ):
        await eventually(lambda: all(len(x.broker.directory.all()) == 2 for x in (survivor, owner)))
        for name in (TOPIC, topic_of("g")):
            await owner.broker.parts.locator.open(TopicName.parse(name))
        assert await ask(survivor) == "b2"

        await owner.abort()
        owner.stop = lambda: asyncio.sleep(0)

        assert await ask(survivor) == "b1"
        assert len(survivor.broker.directory.all()) == 2


async def test_the_partitions_of_a_silent_owner_move_to_brokers_with_a_kafka_port(monkeypatch):
    names = [f"{TOPIC}{number}" for number in range(8)]
    async with (
        InProcessCluster() as made,
        made.broker("b1", **KAFKA) as serving,
        made.broker("b2") as caller,
        made.broker("b3", **KAFKA) as owner,
    ):
        await eventually(lambda: all(len(x.broker.directory.all()) == 3 for x in (serving, caller)))
        for name in names:
            await owner.broker.parts.locator.open(TopicName.parse(name))
        silent = owner.broker.parts.membership.me()

        async def probe(_self, address, _timeout_s):
            return ProbeResult.SILENT if address == silent.address else ProbeResult.ALIVE

        monkeypatch.setattr("broker.protocols.rpc.probe.GrpcProbe.probe", probe)
        moved = await caller.broker.parts.leaders.report_unreachable(silent, names)

        assert {name: one.broker_id for name, one in moved.items()} == dict.fromkeys(names, "b1")
