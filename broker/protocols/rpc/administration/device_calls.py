"""The gRPC handlers for MQTT sessions and retained messages."""

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.interface import DeviceOperations
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.codec import fill, page_of
from magnetar.wire import admin_pb2 as pb


class DeviceCalls:
    def __init__(self, administration: AdministrationApi) -> None:
        self._administration = administration

    def _devices(self, is_forwarded: bool) -> DeviceOperations:
        return (
            self._administration.steps.here.devices
            if is_forwarded
            else self._administration.devices
        )

    @serves(ops.Devices.list)
    async def ListDevices(self, request: pb.ListDevicesRequest, reply: pb.DevicesReply) -> None:
        found = await self._devices(request.forwarded).list(
            tenant=request.tenant,
            namespace=request.namespace,
            topic=request.topic,
            state=request.state,
            page=page_of(request.page),
        )
        fill(reply, found)

    @serves(ops.Devices.get)
    async def GetDevice(self, request: pb.DeviceRequest, reply: pb.DeviceReply) -> None:
        devices, page = self._devices(request.forwarded), page_of(request.page)
        fill(reply, await devices.get(request.client_id, topic=request.topic, page=page))

    @serves(ops.Devices.disconnect)
    async def DisconnectDevice(self, request: pb.DeviceRequest, reply: pb.DoneReply) -> None:
        await self._devices(request.forwarded).disconnect(request.client_id, topic=request.topic)

    @serves(ops.Devices.end_session)
    async def EndDeviceSession(
        self, request: pb.DeviceRequest, reply: pb.EndedSessionReply
    ) -> None:
        devices = self._devices(request.forwarded)
        reply.backlog_messages = await devices.end_session(request.client_id, topic=request.topic)

    @serves(ops.Devices.list_retained)
    async def ListRetained(
        self, request: pb.ListRetainedRequest, reply: pb.RetainedPageReply
    ) -> None:
        found = await self._devices(request.forwarded).list_retained(
            request.prefix,
            mqtt_filter=request.mqtt_filter,
            topic=request.topic,
            limit=request.limit,
            after=request.after,
        )
        fill(reply, found)

    @serves(ops.Devices.get_retained)
    async def GetRetained(self, request: pb.RetainedRequest, reply: pb.RetainedReply) -> None:
        devices = self._devices(request.forwarded)
        fill(reply.message, await devices.get_retained(request.mqtt_topic, topic=request.topic))

    @serves(ops.Devices.delete_retained)
    async def DeleteRetained(self, request: pb.RetainedRequest, reply: pb.DoneReply) -> None:
        devices = self._devices(request.forwarded)
        await devices.delete_retained(request.mqtt_topic, topic=request.topic)
