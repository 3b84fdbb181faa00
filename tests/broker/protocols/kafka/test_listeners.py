"""The addresses that Kafka's clients get depend on the port to which they connect."""

from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages.cluster import FindCoordinatorRequest, MetadataRequest
from broker.service.doctor.server_rules import Servers, of_servers
from ledger.repair.roster import Roster
from magnetar.runtime.network import Address
from metadata.brokers import KAFKA
from server.local.ports import LOOPBACK, free_port
from tests.broker.protocols.kafka.conftest import KAFKA as OPTIONS
from tests.broker.protocols.kafka.raw import connected
from tests.support.waiting import eventually

OUTSIDE = Address("gate.example", 19_092)


async def test_a_listener_s_port_gives_its_addresses_and_leaves_out_brokers_without_it(made):
    port = free_port()
    named = {"kafka_listeners": {"outside": OUTSIDE}, "listener_ports": {port: (KAFKA, "outside")}}
    async with (
        made.broker("b1", **OPTIONS, **named) as one,
        made.broker("b2", **OPTIONS) as two,
        connected(one.kafka_address) as inside,
        connected(Address(LOOPBACK, port)) as outside,
    ):
        await eventually(lambda: len(one.broker.directory.all()) == 2)
        await inside.create("t", 16)
        groups = FindCoordinatorRequest(keys=[f"group-{number}" for number in range(16)])

        within, beyond = [await x.call(MetadataRequest(None)) for x in (inside, outside)]
        found = (await outside.call(groups)).coordinators

        ids = {Address(x.host, x.port): x.node_id for x in within.brokers}
        assert set(ids) == {one.kafka_address, two.kafka_address}
        own = ids[one.kafka_address]
        assert {Address(x.host, x.port): x.node_id for x in beyond.brokers} == {OUTSIDE: own}
        assert {(x.error, x.leader) for x in beyond.topics[0].partitions} == {
            (KafkaCode.NONE, own),
            (KafkaCode.LEADER_NOT_AVAILABLE, -1),
        }
        assert {Address(x.host, x.port) for x in found if not x.error} == {OUTSIDE}
        assert all("--kafka-listener" in x.message for x in found if x.error)

        findings = of_servers(Servers(one.broker.directory.all(), (), Roster({}), None, 0, 0))
        assert [x.problem for x in findings] == [
            "broker b2 lacks Kafka's listener outside, although other brokers have it"
        ]
