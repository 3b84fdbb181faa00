"""The Redrive call, which republishes dead letters and streams its progress to the client."""

import asyncio
import logging

from google.protobuf.message import DecodeError

from broker.api.requests import REDRIVE_TIMEOUT_S, Principal, RedriveProgress, RedriveRequest
from broker.protocols.rpc.relay import Relay
from broker.protocols.rpc.renewal_service import RenewalService
from broker.protocols.rpc.stream_codec import error_of
from broker.protocols.rpc.stream_writer import Context, repeat
from broker.selector import parse_filter
from broker.service.broker import Broker
from magnetar.dead_letter import REDRIVE
from magnetar.errors import InvalidFrame, MagnetarError
from magnetar.wire import broker_pb2 as pb
from serverlib.runtime.cycles import free_when_unused

PROGRESS_INTERVAL_MS = 10_000
"""Progress is sent at least this often, because proxies close idle streams."""

_log = logging.getLogger(__name__)


class RedriveService:
    """Handles the Redrive call, which republishes dead letters.

    A client can ask for the call to be relayed to the topic's owner.
    """

    def __init__(self, broker: Broker, relay: Relay, renewals: RenewalService) -> None:
        self._broker = broker
        self._relay = relay
        self._renewals = renewals

    async def redrive(self, frame: bytes, context: Context) -> None:
        """Handle a RedriveRequest. The last reply has `done` set, or holds an error."""
        try:
            request, owner = _parsed(frame), None
            async with self._renewals.login(context) as principal:
                if request.relay:
                    owner = await self._broker.owner_address(principal, request.topic)
                    request.relay = False
                if owner is not None:
                    await self._broker.while_authenticated(
                        principal,
                        self._relay.stream(
                            owner,
                            request.topic,
                            "Redrive",
                            request.SerializeToString(),
                            principal,
                            context,
                        ),
                    )
                else:
                    await self._run(request, principal, context)
        except Exception as error:
            if not isinstance(error, MagnetarError):
                _log.exception("a redrive failed")
            await context.write(pb.RedriveReply(error=error_of(error)).SerializeToString())

    async def _run(
        self, request: pb.RedriveRequest, principal: Principal, context: Context
    ) -> None:
        wakeup = asyncio.Event()
        newest: RedriveProgress | None = None

        def on_progress(progress: RedriveProgress) -> None:
            nonlocal newest
            newest = progress
            wakeup.set()

        working = asyncio.get_running_loop().create_task(
            self._broker.redrive(principal, _request_of(request), on_progress), name="redrive"
        )
        working.add_done_callback(lambda _task: wakeup.set())
        keeping_alive = asyncio.ensure_future(
            repeat(self._broker.clock, PROGRESS_INTERVAL_MS, wakeup.set)
        )
        try:
            while not working.done():
                await wakeup.wait()
                wakeup.clear()
                if not working.done():
                    await context.write(_reply(newest or RedriveProgress()))
            if newest is not None:
                await context.write(_reply(newest))
            await working
        finally:
            keeping_alive.cancel()
            working.cancel()
            free_when_unused(working)
            await asyncio.gather(working, return_exceptions=True)


def _request_of(request: pb.RedriveRequest) -> RedriveRequest:
    return RedriveRequest(
        request.topic,
        request.subscription or REDRIVE,
        request.to,
        parse_filter(request.tags, request.filter),
        request.max_messages,
        request.patience_ms / 1000 or REDRIVE_TIMEOUT_S,
    )


def _reply(progress: RedriveProgress) -> bytes:
    return pb.RedriveReply(
        moved=progress.moved,
        unwanted=progress.unwanted,
        without_target=progress.without_target,
        refused=progress.refused,
        problem=progress.problem,
        targets=progress.targets,
        done=progress.done,
    ).SerializeToString()


def _parsed(frame: bytes) -> pb.RedriveRequest:
    try:
        return pb.RedriveRequest.FromString(frame)
    except DecodeError as error:
        raise InvalidFrame(f"invalid RedriveRequest: {error}") from error
