"""Golden fixtures for the gRPC schema, and for formats that have none in their own package."""

import json
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from ledger.handshake import ClientHandshake, ServerHandshake, encode_error
from ledger.wire import Status
from magnetar import MessageId, ScheduledId
from magnetar.runtime.network import Address
from magnetar.wire import admin_pb2, broker_pb2, messaging_pb2
from metadata import bookies, brokers, cluster, key_rotation, ledgers, restorations
from metadata.credentials import Login
from metadata.embedded.store import EmbeddedStore
from metadata.served import login as served_login
from metadata.unclaimed_ledgers import UnclaimedLedgers
from tests.compatibility.conftest import RELEASES

HERE = Path(__file__).parent
KEY, ADDRESS = bytes(range(32)), Address("10.0.0.1", 1)
ROTATING = cluster.ClusterRecord("c", KEY, 5, next_key=bytes(32), previous_key=KEY[::-1])
REMOVED = {"TakeOverTopic", ".TakeOverTopicRequest"}
"""The calls, with their messages, that no supported release makes."""


def schema(parent, path=""):
    """Everything in a file or message that the bytes on the wire depend on."""
    for one in getattr(parent, "field", ()):
        yield path, one.name, one.number, one.type, one.type_name, one.label
    for enum in parent.enum_type:
        yield from ((path, enum.name, one.name, one.number) for one in enum.value)
    for service in getattr(parent, "service", ()):
        for one in service.method:
            yield (
                service.name,
                one.name,
                one.input_type,
                one.output_type,
                one.client_streaming,
                one.server_streaming,
            )
    for message in parent.nested_type if path else parent.message_type:
        yield from schema(message, f"{path}.{message.name}")


@pytest.mark.parametrize("name", RELEASES)
def test_the_grpc_schema_of_a_release_keeps_or_reserves_its_fields(name):
    released = FileDescriptorSet.FromString((HERE / f"{name}.binpb").read_bytes()).file
    today = [
        FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
        for module in (broker_pb2, admin_pb2, messaging_pb2)
    ]

    before, now = ({one for file in files for one in schema(file)} for files in (released, today))

    reserved = {
        (f".{message.name}", number)
        for file in today
        for message in file.message_type
        for numbers in message.reserved_range
        for number in range(numbers.start, numbers.end)
    }
    missing = {one for one in before - now if (one[0], one[2]) not in reserved}

    assert before and {one for one in missing if REMOVED.isdisjoint(one[:2])} == set()


def binary_formats():
    client, server = ClientHandshake(KEY, "b1", bytes(32)), ServerHandshake([KEY], "b1", KEY)
    challenge = server.receive(memoryview(client.hello())).reply
    proof = client.receive(memoryview(challenge)).reply
    return {
        "handshake: hello": client.hello(),
        "handshake: challenge": challenge,
        "handshake: proof": proof,
        "handshake: welcome": server.receive(memoryview(proof)).reply,
        "handshake: error": encode_error(Status.UNAUTHORIZED, "no"),
        "metadata login": served_login._proof(Login("user", "password"), "client", KEY),
        "message id": MessageId(1, 2, 3, 4).serialize(),
        "scheduled id": ScheduledId(1, 2, 3, 4).serialize(),
    }


def records():
    return {
        "cluster in a key rotation": cluster.encode_cluster(ROTATING),
        "key confirmation": key_rotation._confirmation(ROTATING, "bookie b1").encode(),
        "restorations": restorations.encode_restorations(
            restorations.RestorationsRecord((restorations.Restoration(1, 2, 3),))
        ),
        "ledger under repair": ledgers.encode_ledger(
            ledgers.LedgerMetadata(
                1,
                1,
                1,
                1,
                ledgers.LedgerState.OPEN,
                (ledgers.Fragment(0, ("b1",), True),),
                close_requested=True,
            )
        ),
        "bookie, all fields": bookies.encode_bookie(
            bookies.BookieRegistration(
                "b1",
                ADDRESS,
                None,
                read_only=True,
                level=2,
                read_only_because="full",
                takes_state=True,
                limbo=True,
                free_bytes=9,
            ),
            7,
        ),
        "broker, all fields": brokers.encode_broker(
            brokers.BrokerRegistration(
                "b1",
                "i",
                ADDRESS,
                level=2,
                machine="m",
                more_addresses={"grpc+tls": ADDRESS},
                listeners={"external": ADDRESS},
                draining=True,
            ),
            7,
        ),
    }


async def nodes():
    """Records that only their repositories write, by path."""
    store = EmbeddedStore.open(None)
    session = store.open_session()
    unclaimed = UnclaimedLedgers(session)
    await unclaimed.report(1)
    await unclaimed.report(2)
    await unclaimed.drop(2)
    await unclaimed.finish_reporting("b1", 3)
    await bookies.BookieRepository(session).begin_leaving("b1")
    found, paths = {}, ["/ledgers", "/bookies"]
    for path in paths:
        paths += [f"{path}/{name}" for name in await session.children(path)]
        found[path] = (await session.get(path)).value
    await store.close()
    return {path: value for path, value in found.items() if value}


async def written():
    texts = {name: value.decode() for name, value in (records() | await nodes()).items()}
    return texts | {name: value.hex() for name, value in binary_formats().items()}


async def test_formats_are_written_as_their_fixtures_say(monkeypatch):
    monkeypatch.setattr("ledger.handshake.FEATURES", 1)  # the features are negotiated
    monkeypatch.setattr("ledger.handshake.RECORD_ADDS", 1)
    assert await written() == json.loads((HERE / "golden/formats.v1.json").read_text())
