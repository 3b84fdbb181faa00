"""Reads the lists of a namespace's exchanges, queues and bindings."""

from magnetar.admin.codec import read
from magnetar.admin.transport import Transport, invoke
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT
from magnetar.wire import admin_pb2 as pb

NAMESPACE = f"{DEFAULT_TENANT}/{DEFAULT_NAMESPACE}"


async def all_pages[Item](
    transport: Transport, method: str, namespace: str, field: str, kind: type[Item]
) -> tuple[Item, ...]:
    request, found = pb.TopologyRequest(namespace=namespace), list[Item]()
    while True:
        reply = await invoke(transport, method, request, pb.TopologyReply)
        found += (read(kind, one) for one in getattr(reply, field))
        if not reply.next_page:
            return tuple(found)
        request.page = reply.next_page
