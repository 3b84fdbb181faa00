"""gRPC's health checks and reflection, called with the libraries' own clients."""

import asyncio
from pathlib import Path

import grpc
import pytest
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)

from broker.protocols.rpc.standard_services import add_standard_services
from magnetar.wire.options import CLIENT_OPTIONS
from tests.broker.world import world
from tests.server.observed import standalone
from tests.support.waiting import eventually


async def test_health_follows_the_broker() -> None:
    server = grpc.aio.server()
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    async with world() as made, grpc.aio.insecure_channel(address, CLIENT_OPTIONS) as channel:
        node = await made.broker()
        add_standard_services(server, node.broker)
        await server.start()
        health = HealthStub(channel)
        watch = health.Watch(HealthCheckRequest(service="magnetar.v1.Broker"))
        seen = [await health.Check(HealthCheckRequest()), await watch.read()]

        await made.stop(node)

        seen += [await health.Check(HealthCheckRequest()), await watch.read()]
        with pytest.raises(grpc.aio.AioRpcError, match="NOT_FOUND"):
            await health.Check(HealthCheckRequest(service="other"))
    await server.stop(None)
    assert [HealthCheckResponse.ServingStatus.Name(one.status) for one in seen] == [
        "SERVING",
        "SERVING",
        "NOT_SERVING",
        "NOT_SERVING",
    ]


async def test_health_watches_are_bounded_and_share_one_timer(monkeypatch) -> None:
    def timers() -> int:
        return sum(task.get_name() == "health watches" for task in asyncio.all_tasks())

    monkeypatch.setattr("broker.protocols.rpc.standard_services.MAX_WATCHES", 3)
    server = grpc.aio.server()
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    async with world() as made, grpc.aio.insecure_channel(address, CLIENT_OPTIONS) as channel:
        add_standard_services(server, (await made.broker()).broker)
        await server.start()
        health = HealthStub(channel)
        with pytest.raises(grpc.aio.AioRpcError, match="INVALID_ARGUMENT"):
            await health.Watch(HealthCheckRequest(service="s" * 2_000)).read()
        for _ in range(2):
            watches = [health.Watch(HealthCheckRequest()) for _ in range(3)]
            for watch in watches:
                assert (await watch.read()).status == HealthCheckResponse.SERVING
            with pytest.raises(grpc.aio.AioRpcError, match="RESOURCE_EXHAUSTED"):
                await health.Watch(HealthCheckRequest()).read()
            assert timers() == 1
            for watch in watches:
                watch.cancel()
            await eventually(timers, 0)
    await server.stop(None)


async def test_reflection_describes_every_service(tmp_path: Path) -> None:
    def methods(address: str) -> set[str]:
        with grpc.insecure_channel(address, CLIENT_OPTIONS) as channel:
            database = ProtoReflectionDescriptorDatabase(channel)
            pool = DescriptorPool(database)
            return {
                method.full_name
                for service in database.get_services()
                for method in pool.FindServiceByName(service).methods
            }

    async with standalone(tmp_path) as (_, _, address):
        found = await asyncio.to_thread(methods, str(address))

    assert found >= {
        "magnetar.v1.Broker.Produce",
        "magnetar.v1.Admin.CreateTopic",
        "grpc.health.v1.Health.Check",
    }
