"""The gRPC service `Admin`: bytes to messages, errors into replies, deadlines and limits."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, MutableMapping, MutableSequence
from contextlib import nullcontext
from copy import deepcopy
from itertools import islice
from typing import Any

import grpc
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import DecodeError

from broker.access.audit import audited
from broker.access.context import current_principal
from broker.access.rules import Resource
from broker.administration.assembly import Administration
from broker.administration.limits import REQUEST_BYTES, REQUEST_ITEMS
from broker.api import NotServing, Principal
from broker.broker import Broker
from broker.rpc.administration.access_calls import AccessCalls
from broker.rpc.administration.balance_calls import BalanceCalls
from broker.rpc.administration.cluster_calls import ClusterCalls
from broker.rpc.administration.operation_calls import OperationCalls
from broker.rpc.administration.permission_calls import PermissionCalls
from broker.rpc.administration.tenant_calls import TenantCalls
from broker.rpc.administration.topic_calls import TopicCalls
from broker.rpc.administration.unclaimed_calls import UnclaimedCalls
from broker.rpc.credentials import principal_of
from broker.rpc.operations import OPERATIONS
from broker.rpc.stream_codec import error_of
from broker.rpc.stream_writer import Context
from broker.settings import AdministrationLimits
from magnetar.admin.transport import READS, SERVICE
from magnetar.errors import InvalidArgument, InvalidFrame, MagnetarError, NotOwner, OperationTimeout
from magnetar.wire import admin_pb2, broker_pb2

Fill = Callable[[Any, Any], Awaitable[None]]

SHOWN_CHARACTERS = 500
"""Requests are truncated to this length in the log."""
UNAUDITED = frozenset({"ShareSettings", "PrepareOperation", "ApplyOperation"})
"""The first logs what it changes. The others are steps of a call that was audited."""
SHOWN_ITEMS = 100
"""More than fit into that length."""
LONG_LISTS = UNAUDITED | {"AdoptLedgers", "DropLedgers"}
"""Their lists grow with the cluster, so only the size of the request limits them."""

_log = logging.getLogger(__name__)


class AdminService:
    """Handlers for every method of administration."""

    def __init__(
        self, administration: Administration, broker: Broker, limits: AdministrationLimits
    ) -> None:
        self._broker = broker
        self._timeout_s = limits.timeout_s
        self._admission = administration.admission
        self._groups = (
            TenantCalls(administration),
            TopicCalls(administration),
            PermissionCalls(administration.permissions),
            BalanceCalls(broker.balancer),
            AccessCalls(administration.access),
            ClusterCalls(administration),
            OperationCalls(administration.here.operations),
            UnclaimedCalls(administration.unclaimed),
        )
        self.calls = 0
        self.failed_calls = 0

    def handlers(self) -> grpc.GenericRpcHandler:
        """To be added to a grpc.aio server."""
        methods: dict[str, Any] = {
            method.name: grpc.unary_unary_rpc_method_handler(self._handler(method))
            for method in admin_pb2.DESCRIPTOR.services_by_name["Admin"].methods
        }
        return grpc.method_handlers_generic_handler(SERVICE, methods)

    def _handler(self, method: MethodDescriptor) -> Any:
        name = method.name
        request_type = getattr(admin_pb2, method.input_type.name)
        reply_type = getattr(admin_pb2, method.output_type.name)
        (work,) = (getattr(group, name) for group in self._groups if hasattr(group, name))

        async def handle(frame: bytes, context: Context) -> bytes:
            reply = reply_type()
            self.calls += 1
            try:
                principal = await principal_of(self._broker.access, context)
                async with asyncio.timeout(self._seconds_left(context)):
                    with self._admission.call():
                        await self._run(name, frame, request_type, reply, work, principal)
            except Exception as error:
                self.failed_calls += 1
                return _failed(name, reply_type(), error)
            encoded: bytes = reply.SerializeToString()
            return encoded

        return handle

    async def _run(
        self,
        name: str,
        frame: bytes,
        request_type: type[Any],
        reply: Any,
        work: Fill,
        principal: Principal,
    ) -> None:
        if len(frame) > REQUEST_BYTES:
            raise InvalidArgument(
                f"the request has {len(frame):,} bytes, more than the limit of {REQUEST_BYTES:,}"
            )
        try:
            request = request_type.FromString(frame)
        except DecodeError as error:
            raise InvalidFrame(f"invalid {name} request: {error}") from error
        current_principal.set(principal)
        await self._broker.permit(principal, OPERATIONS[name], _resource_of(request))
        if name not in LONG_LISTS:
            _check_lengths(request)
        quiet = name in READS or name in UNAUDITED
        with nullcontext() if quiet else audited(principal, f"{name}: {_shown(request)}"):
            await work(request, reply)

    def _seconds_left(self, context: Context) -> float:
        left_s, most_s = context.time_remaining(), self._timeout_s
        return most_s if left_s is None else min(left_s, most_s)


def _resource_of(request: Any) -> Resource:
    """Requests have the same names for what they are about."""
    if isinstance(request, admin_pb2.ShareSettingsRequest):
        return Resource.parse(request.name)
    parts = ("tenant", "namespace", "topic", "subscription")
    return Resource.named(**{part: getattr(request, part, "") for part in parts})


def _collections(request: Any) -> Iterator[tuple[str, Any]]:
    """Yield the lists and maps of a request with their names."""
    for field, value in request.ListFields():
        if isinstance(value, MutableSequence | MutableMapping):
            yield field.name, value


def _check_lengths(request: Any) -> None:
    for name, items in _collections(request):
        if len(items) > REQUEST_ITEMS:
            raise InvalidArgument(
                f"{name} has {len(items):,} values; send at most {REQUEST_ITEMS:,}"
            )


def _shown(request: Any) -> str:
    shown = deepcopy(request)
    for _, items in _collections(shown):  # formatting them is slow
        if isinstance(items, MutableMapping):
            for key in [*islice(items, SHOWN_ITEMS, None)]:
                del items[key]
        else:
            del items[SHOWN_ITEMS:]
    for field, _ in request.ListFields():
        if field.GetOptions().debug_redact:
            setattr(shown, field.name, "(secret)")
    text = " ".join(str(shown).split())
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}..."


def _failed(name: str, reply: Any, error: Exception) -> bytes:
    if isinstance(error, TimeoutError):
        error = OperationTimeout(f"{name} took too long; whether it was done is unknown")
    elif isinstance(error, NotServing):
        error = NotOwner(str(error))  # certainly not done: another broker may
    if not isinstance(error, MagnetarError):
        _log.error("%s failed", name, exc_info=error)
    told: broker_pb2.Error = reply.error
    told.CopyFrom(error_of(error))
    encoded: bytes = reply.SerializeToString()
    return encoded
