"""The gRPC handlers for exchanges, queues and bindings."""

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.codec import fill, read, table_of
from magnetar.admin.exchange_values import (
    BindingInfo,
    ExchangeInfo,
    QueueDefaults,
    QueueInfo,
    QueuePolicy,
)
from magnetar.wire import admin_pb2 as pb


class ExchangeCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._exchanges = administration.exchanges
        self._view = administration.queue_view

    @serves(ops.Exchanges.exchanges)
    async def ListExchanges(self, request: pb.TopologyRequest, reply: pb.TopologyReply) -> None:
        found, reply.next_page = await self._exchanges.exchanges(request.namespace, request.page)
        for one in found:
            fill(reply.exchanges.add(), one)

    @serves(ops.Exchanges.queues)
    async def ListQueues(self, request: pb.TopologyRequest, reply: pb.TopologyReply) -> None:
        found, reply.next_page = await self._exchanges.queues(request.namespace, request.page)
        for one in found:
            fill(reply.queues.add(), one)

    @serves(ops.Exchanges.bindings)
    async def ListBindings(self, request: pb.TopologyRequest, reply: pb.TopologyReply) -> None:
        found, reply.next_page = await self._exchanges.bindings(request.namespace, request.page)
        for one in found:
            fill(reply.bindings.add(), one)

    @serves(ops.Exchanges.exchange)
    async def GetExchange(self, request: pb.ExchangeRequest, reply: pb.ExchangeReply) -> None:
        fill(reply.exchange, await self._exchanges.exchange(request.namespace, request.exchange))

    @serves(ops.Exchanges.create_exchange)
    async def CreateExchange(self, request: pb.CreateExchangeRequest, _: pb.DoneReply) -> None:
        info = ExchangeInfo(
            request.exchange,
            request.type,
            request.durable,
            request.auto_delete,
            request.internal,
            table_of(request.arguments),
        )
        await self._exchanges.create_exchange(request.namespace, info, dry_run=request.dry_run)

    @serves(ops.Exchanges.delete_exchange)
    async def DeleteExchange(self, request: pb.DeleteExchangeRequest, _: pb.DoneReply) -> None:
        await self._exchanges.delete_exchange(
            request.namespace, request.exchange, if_unused=request.if_unused
        )

    @serves(ops.Exchanges.bind)
    async def CreateBinding(self, request: pb.BindingRequest, _: pb.DoneReply) -> None:
        info = read(BindingInfo, request)
        await self._exchanges.bind(request.namespace, info, dry_run=request.dry_run)

    @serves(ops.Exchanges.unbind)
    async def DeleteBinding(self, request: pb.BindingRequest, _: pb.DoneReply) -> None:
        info = read(BindingInfo, request)
        await self._exchanges.unbind(request.namespace, info, dry_run=request.dry_run)

    @serves(ops.Exchanges.route)
    async def RouteMessage(self, request: pb.RouteRequest, reply: pb.NamesReply) -> None:
        found = await self._exchanges.route(
            request.namespace, request.exchange, request.routing_key, table_of(request.headers)
        )
        reply.names.extend(found)

    @serves(ops.Exchanges.publish)
    async def PublishToExchange(
        self, request: pb.PublishToExchangeRequest, reply: pb.NamesReply
    ) -> None:
        found = await self._exchanges.publish(
            namespace=request.namespace,
            exchange=request.exchange,
            key=request.routing_key,
            payload=request.payload,
            headers=table_of(request.headers),
            priority=request.priority,
            ttl_ms=request.ttl_ms,
        )
        reply.names.extend(found)

    @serves(ops.QueueView.stats)
    async def GetQueue(self, request: pb.QueueRequest, reply: pb.QueueReply) -> None:
        fill(reply.stats, await self._view.stats(request.namespace, request.queue))

    @serves(ops.Exchanges.create_queue)
    async def CreateQueue(self, request: pb.CreateQueueRequest, _: pb.DoneReply) -> None:
        arguments = table_of(request.arguments)
        info = QueueInfo(request.queue, request.durable, request.auto_delete, arguments)
        await self._exchanges.create_queue(request.namespace, info, dry_run=request.dry_run)

    @serves(ops.Exchanges.purge)
    async def PurgeQueue(self, request: pb.QueueRequest, reply: pb.CountReply) -> None:
        reply.count = await self._exchanges.purge(request.namespace, request.queue)

    @serves(ops.Exchanges.delete_queue)
    async def DeleteQueue(self, request: pb.DeleteQueueRequest, reply: pb.CountReply) -> None:
        reply.count = await self._exchanges.delete_queue(
            request.namespace, request.queue, if_unused=request.if_unused, if_empty=request.if_empty
        )

    @serves(ops.Exchanges.policies)
    async def ListQueuePolicies(
        self, request: pb.TopologyRequest, reply: pb.QueuePoliciesReply
    ) -> None:
        for one in await self._exchanges.policies(request.namespace, with_matches=True):
            fill(reply.policies.add(), one)

    @serves(ops.Exchanges.set_policy)
    async def SetQueuePolicy(self, request: pb.SetQueuePolicyRequest, _: pb.DoneReply) -> None:
        policy = read(QueuePolicy, request.policy)
        await self._exchanges.set_policy(request.namespace, policy, dry_run=request.dry_run)

    @serves(ops.Exchanges.delete_policy)
    async def DeleteQueuePolicy(
        self, request: pb.DeleteQueuePolicyRequest, _: pb.DoneReply
    ) -> None:
        await self._exchanges.delete_policy(
            request.namespace, request.name, is_operator=request.is_operator
        )

    @serves(ops.Exchanges.defaults)
    async def GetQueueDefaults(
        self, request: pb.TopologyRequest, reply: pb.QueueDefaultsReply
    ) -> None:
        fill(reply.defaults, await self._exchanges.defaults(request.namespace))

    @serves(ops.Exchanges.set_defaults)
    async def SetQueueDefaults(self, request: pb.SetQueueDefaultsRequest, _: pb.DoneReply) -> None:
        defaults = read(QueueDefaults, request.defaults)
        await self._exchanges.set_defaults(request.namespace, defaults, dry_run=request.dry_run)
