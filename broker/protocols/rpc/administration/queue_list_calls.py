"""The server and client sides of the gRPC calls that list queues and unroutable messages."""

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from broker.service.administration.queues.local import FiguresReport, QueueFigures
from magnetar.admin.codec import fill, page_of
from magnetar.admin.exchange_values import QueueList, UnroutableList
from magnetar.wire import admin_pb2 as pb


class QueueListCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._lists = administration.queue_lists
        self._here = administration.steps.here.inspection

    @serves(ops.QueueLists.page)
    async def ListQueueSummaries(
        self, request: pb.ListQueueSummariesRequest, reply: pb.QueueSummariesReply
    ) -> None:
        found = await self._lists.page(page_of(request.page), request.tenant, request.namespace)
        fill(reply, QueueList(*found))

    @serves(ops.BETWEEN_BROKERS)
    async def ListQueueFigures(
        self, request: pb.ListQueueFiguresRequest, reply: pb.QueueFiguresReply
    ) -> None:
        rows, reply.complete = await self._here.queue_figures(request.prefix)
        for name, column in zip(QueueFigures._fields, zip(*rows, strict=True), strict=False):
            getattr(reply, name).extend(column)

    @serves(ops.QueueLists.unroutable)
    async def ListUnroutable(
        self, request: pb.ListUnroutableRequest, reply: pb.UnroutableReply
    ) -> None:
        if request.forwarded:
            fill(reply, UnroutableList(tuple(await self._here.unroutable(request.namespace))))
        else:
            fill(reply, await self._lists.unroutable(request.namespace))


def figures_in(reply: pb.QueueFiguresReply) -> FiguresReport:
    """Return the rows of a reply, which has a list per field because that is faster."""
    columns = (getattr(reply, name) for name in QueueFigures._fields)
    return FiguresReport([*map(QueueFigures._make, zip(*columns, strict=True))], reply.complete)
