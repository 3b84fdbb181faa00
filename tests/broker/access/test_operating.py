"""Revoking tokens, and finding clients without credentials."""

import asyncio
import json
from pathlib import Path

import grpc
import pytest
from jwt.utils import base64url_decode, base64url_encode
from typer.testing import CliRunner

from broker.node import BrokerNode
from magnetar import AuthenticationToken
from magnetar.cli.app import app
from magnetar.cli.operating.new_key import new_key
from magnetar.enums import AccessControlMode
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.identity import token_id
from magnetar.tokens import Key, Verifier
from magnetar.wire import broker_pb2 as pb
from tests.broker.access.guarded import KEY, QUICK, TENANTS, WAIT_MS, access, bearer, client, get
from tests.broker.tls_clients import topic_of
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


async def command(node: BrokerNode, *arguments: str, given: str = "") -> str:
    done = await asyncio.to_thread(
        CliRunner().invoke,
        app,
        ["admin", "access", *arguments, f"--url=magnetar://{node.address}"],
        given,
        {"MAGNETAR_TOKEN": KEY.sign({"sub": "root"})},
        catch_exceptions=False,
    )
    assert done.exit_code == 0, done.output
    return done.stdout


@pytest.mark.extended
async def test_one_token_is_revoked_at_every_broker(made: InProcessCluster) -> None:
    leaked = KEY.sign({"sub": "root", "exp": 4_000_000_000})
    async with (
        made.broker("b1", access=access()) as one,
        made.broker("b2", access=access()) as two,
        client(one, authentication=AuthenticationToken(leaked)) as holder,
    ):
        consumer = await holder.subscribe(await topic_of(one, "t", two), "s")
        await command(two, "revoke", "-", given=leaked)

        with pytest.raises(Unauthorized, match="token was revoked"):
            await consumer.receive(WAIT_MS)
        assert (await get(two, TENANTS, f"Bearer {leaked}"))[0] == 401
        _, listed = await get(one, "/admin/v2/access/revoked", bearer("root"))
        assert json.loads(listed) == {token_id(leaked): {"expiresMs": 4_000_000_000_000}}
        assert token_id(leaked) in await command(one, "revoked")

        await command(one, "restore", "--id", token_id(leaked).upper())
        with pytest.raises(InvalidArgument, match="32 hexadecimal digits"):
            await holder.admin.access.revoke_token("billing")


def test_a_rewritten_signature_does_not_change_the_id(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(new_key("ES256")[0])
    key = Key.read(str(tmp_path / "key"))
    token = key.sign({"sub": "app"})
    signed, _, signature = token.rpartition(".")
    raw = base64url_decode(signature)
    mirrored = raw[:32] + (P256_ORDER - int.from_bytes(raw[32:])).to_bytes(32)
    twin = f"{signed}.{base64url_encode(mirrored).decode()}"

    assert twin != token and Verifier().identity(twin, [key]).role == "app"
    assert token_id(twin) == token_id(token)


async def test_a_relayed_stream_ends_with_its_key(made: InProcessCluster, tmp_path: Path) -> None:
    file = tmp_path / "key"
    file.write_bytes(KEY.material)
    settings = access(token_key=str(file), limits=QUICK)
    async with (
        made.broker("b1", access=settings) as owner,
        made.broker("b2", access=settings) as relay,
        grpc.aio.insecure_channel(str(relay.address)) as channel,
    ):
        producer = pb.OpenProducer(topic=await topic_of(owner, "t", relay), relay=True)
        stream = channel.stream_stream("/magnetar.v1.Broker/Produce")(
            metadata=(("authorization", bearer("root")),)
        )
        await stream.write(pb.ProduceRequest(open=producer).SerializeToString())
        assert pb.ProduceReply.FromString(await stream.read()).HasField("opened")

        file.write_bytes(new_key("HS256")[0])
        assert "connect again" in pb.ProduceReply.FromString(await stream.read()).error.message


async def test_any_broker_lists_who_would_be_refused(
    made: InProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    logged = access(AccessControlMode.LOG)
    async with made.broker("b1", access=logged) as one, made.broker("b2", access=logged) as two:
        async with client(one) as nobody:
            await nobody.admin.tenants.list()
        for _ in range(2):
            await get(one, TENANTS)
        await get(two, TENANTS, bearer("two\nlines"))

        found = json.loads((await get(two, "/admin/v2/access/refused", bearer("root")))[1])
        assert {
            (x["brokerId"], x["protocol"], x["role"], x["host"], x["count"]) for x in found
        } == {
            ("b1", "grpc", "", "127.0.0.1", 1),
            ("b1", "http", "", "127.0.0.1", 2),
            ("b2", "http", r"'two\nlines'", "127.0.0.1", 1),
        }
        assert "(none)" in await command(two, "refused")
    assert "two\nlines" not in caplog.text


async def test_a_stream_without_credentials_stays_open_and_listed(made: InProcessCluster) -> None:
    logged = access(AccessControlMode.LOG, limits=QUICK)
    async with made.broker("b1", access=logged) as node, client(node) as nobody:
        producer = await nobody.create_producer("orders")
        await eventually(
            lambda: max(one.count for one in node.broker.access.refusals.latest()) >= 5
        )
        await producer.send(b"1")
