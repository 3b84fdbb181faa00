"""The permission to write copies of another cluster's messages."""

import grpc

from broker.topic.replication.sdk_dialer import REPLICATE
from broker.topic.state.origin_map import HERE
from magnetar.entry import encode_batch
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.options import CLIENT_OPTIONS
from tests.broker.access.guarded import ORDERS, access, bearer, client, prepare
from tests.support.cluster import InProcessCluster

BATCH = encode_batch("p", 0, [b"one"], publish_time_ms=1)


async def test_only_a_superuser_of_a_registered_peer_stores_a_valid_copy(
    made: InProcessCluster,
) -> None:
    async with (
        made.broker("b1", access=access()) as node,
        client(node, "root") as root,
        grpc.aio.insecure_channel(str(node.address), options=CLIENT_OPTIONS) as channel,
    ):
        await prepare(node)
        await root.admin.topics.create(ORDERS)
        await root.admin.clusters.rename("west")
        await root.admin.clusters.create("east", f"magnetar://{node.address}")
        await node.broker.peers.refresh()

        async def refusal(
            role: str = "root", sender: str = "east", origin: str = "east/1", batch: bytes = BATCH
        ) -> str:
            call = channel.stream_stream(REPLICATE)(metadata=[("authorization", bearer(role))])
            for part in (
                {
                    "open": pb.OpenReplication(
                        topic=ORDERS, sender=sender, receiver="west", accepts_empty_replies=True
                    )
                },
                {"copies": [pb.Copy(origin=origin, batch=batch)]},
            ):
                await call.write(pb.ReplicateRequest(**part).SerializeToString())
                if error := pb.ReplicateReply.FromString(await call.read()).error.message:
                    break
            call.cancel()
            return error

        assert "for superusers" in await refusal("app")
        assert "for superusers" in await refusal("boss")
        assert "west has no peer north" in await refusal(sender="north")
        assert "invalid origin in a replicated batch" in await refusal(origin=HERE)
        assert "checksum" in await refusal(batch=BATCH[:-1] + b"x")
        assert (await root.admin.topics.stats(ORDERS)).messages == 0
        assert [await refusal(), await refusal()] == ["", ""]
        assert (await root.admin.topics.stats(ORDERS)).messages == 1
