"""Queues in a cluster with a broker of the previous release and one of this tree."""

import json
from urllib.request import urlopen

import pytest

from broker.protocols.amqp.methods import Method
from magnetar.runtime.network import Address
from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.amqp.raw import connected
from tests.broker.protocols.http.rabbitmq.conftest import Api
from tests.compatibility.mixed import new_broker, old_cluster

pytestmark = pytest.mark.slow
TO_DEAD = {"dead_letter_exchange": "", "dead_letter_routing_key": "dead"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with old_cluster(tmp_path_factory.mktemp("mixed"), amqp=True) as running:
        yield running


@pytest.fixture(scope="module")
def new_ports(cluster):
    ports = {name: free_port() for name in ("http", "amqp")}
    with new_broker(cluster, f"--amqp-port={ports['amqp']}", http_port=ports["http"]):
        yield ports


@pytest.fixture
def api(new_ports):
    return Api(new_ports["http"], "/")


@pytest.fixture
async def clients(cluster, new_ports):
    """A client of each broker, by the broker's id."""
    async with (
        connected(Address(LOOPBACK, cluster.amqp_ports["broker-1"])) as old,
        connected(Address(LOOPBACK, new_ports["amqp"])) as new,
    ):
        yield {"broker-1": old, "new": new}


async def queue_at(owner: str, prefix: str, client, api, **arguments) -> str:
    """Declare queues until one has this owner, and return its name."""
    for number in range(40):
        name = await client.declare(f"{prefix}-{number}", **arguments)
        if api.get(f"queues/@/{name}")["node"] == owner:
            return name
    raise AssertionError(f"{owner} got no queue")


@pytest.mark.parametrize("owner", ["broker-1", "new"])
@pytest.mark.parametrize("at", ["broker-1", "new"])
async def test_a_queue_delivers_limits_and_is_listed(clients, api, owner, at):
    client = clients[at]
    await client.declare("dead")
    arguments = {"queue_type": "quorum", "delivery_limit": 1, **TO_DEAD}
    queue = await queue_at(owner, f"{owner}-{at}", client, api, **arguments)
    await client.publish(queue, b"poison", b"a", b"b")
    await client.consume(queue, 1)
    [first] = await client.receive()

    [listed] = api.get(f"queues/@?page=1&name={queue}")["items"]
    assert (listed["messages"], listed["messages_ready"], listed["consumers"]) == (3, 2, 1)

    client.send(Method.BASIC_REJECT, first.tag, True)
    bodies = []
    for _ in range(3):
        [one] = await client.receive()
        bodies.append(one.body)
        is_poison = one.body == b"poison"
        client.send(Method.BASIC_REJECT if is_poison else Method.BASIC_ACK, one.tag, is_poison)
    assert sorted(bodies) == [b"a", b"b", b"poison"]
    await client.consume("dead", no_ack=True)
    assert await client.bodies() == [b"poison"]
    await client.close()


@pytest.mark.parametrize("owner", ["broker-1", "new"])
async def test_a_burst_is_shared_between_both_brokers(clients, api, owner):
    queue = await queue_at(owner, f"burst-{owner}", clients["new"], api)
    for client in clients.values():
        await client.consume(queue, 5)
    bodies = [b"%d" % number for number in range(10)]
    await clients["broker-1"].publish(queue, *bodies)

    assert sorted([one for x in clients.values() for one in await x.bodies(5)]) == bodies


async def test_each_broker_lists_the_queues_of_both(cluster, new_ports, clients, api):
    for owner in clients:
        queue = await queue_at(owner, f"listed-{owner}", clients["new"], api)
        await clients["new"].publish(queue, b"a")
        for port in (cluster.admin_ports["broker-1"], new_ports["http"]):
            base = f"http://{LOOPBACK}:{port}/admin/v2/queues"
            with urlopen(f"{base}?search={queue}") as reply:
                assert [one["ready"] for one in json.load(reply)["queues"]] == [1]
            with urlopen(f"{base}/public/default/{queue}") as reply:
                assert json.load(reply)["messages"] == 1
