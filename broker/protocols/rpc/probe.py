"""Checks over gRPC whether another broker is alive."""

from __future__ import annotations

from typing import Any, Final

import grpc

from broker.cluster.ownership.ownership import ProbeResult
from broker.protocols.rpc.peer_channels import OpenChannel, plain_channel
from broker.protocols.rpc.relay import SERVICE
from magnetar.runtime.network import Address
from magnetar.wire import broker_pb2 as pb

ATTEMPTS: Final = 2
"""A dying process accepts a connection and then resets it. Only the next one is refused."""


class GrpcProbe:
    """Probes a broker by calling Hello on a new connection, with a short deadline."""

    def __init__(self, open_channel: OpenChannel = plain_channel) -> None:
        self._open_channel = open_channel

    async def probe(self, address: Address, timeout_s: float) -> ProbeResult:
        """Return ALIVE, REFUSED if the connection was refused, or SILENT for any other failure."""
        for _ in range(ATTEMPTS):
            try:
                await self._hello(address, timeout_s)
            except grpc.aio.AioRpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    break
                if "refused" in (error.details() or "").lower():
                    return ProbeResult.REFUSED
            else:
                return ProbeResult.ALIVE
        return ProbeResult.SILENT

    async def is_ready(self, address: Address, timeout_s: float) -> bool:
        try:
            return (await self._hello(address, timeout_s)).ready
        except grpc.aio.AioRpcError:
            return False

    async def _hello(self, address: Address, timeout_s: float) -> pb.HelloReply:
        async with self._open_channel(str(address)) as channel:
            hello: Any = channel.unary_unary(f"/{SERVICE}/Hello")
            return pb.HelloReply.FromString(await hello(b"", timeout=timeout_s))
