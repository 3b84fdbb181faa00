"""MQTT sessions and retained messages."""

from magnetar.admin.codec import page_message, read
from magnetar.admin.device_values import Device, DeviceList, RetainedMessage, RetainedPage
from magnetar.admin.pages import DEFAULT_LIMIT, PageRequest
from magnetar.admin.topics import full
from magnetar.admin.transport import Transport, invoke
from magnetar.mqtt_filters import DEFAULT_TOPIC
from magnetar.wire import admin_pb2 as pb


class Devices:
    """Administers MQTT sessions and retained messages, as `client.admin.devices`.

    `topic` is the topic that stores them, such as `shop/sales/mqtt`. Sessions require an
    administrator of its tenant. Retained messages require the grants that an MQTT client would need
    to subscribe to them, or for a deletion, to publish them. All calls except `list` load the
    topic, and raise `TopicNotFound` if it does not exist.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(
        self,
        *,
        tenant: str = "",
        namespace: str = "",
        topic: str = "",
        state: str = "",
        page: PageRequest | None = None,
    ) -> DeviceList:
        """List the sessions that the caller may see, including those of unloaded topics.

        Args:
            tenant: Only those of this tenant.
            namespace: Only those of this namespace, as tenant/namespace.
            topic: Only those of this topic.
            state: Only those that are `connected`, `offline` or `reconnecting`.
            page: The search looks at the client id, topic, user and address. The columns are
                `name`, `topic`, `user`, `state`, `since`, `expiry`, `subscriptions`, `backlog` and
                `in_flight`.

        Returns:
            One page of sessions, and the totals of their topics.
        """
        request = pb.ListDevicesRequest(
            tenant=tenant,
            namespace=namespace,
            topic=topic and full(topic),
            state=state,
            page=page_message(page or PageRequest()),
        )
        reply = await invoke(self._transport, "ListDevices", request, pb.DevicesReply)
        return read(DeviceList, reply)

    async def get(
        self, client_id: str, *, topic: str = DEFAULT_TOPIC, page: PageRequest | None = None
    ) -> Device:
        """Describe one session.

        Args:
            client_id: Its client id.
            topic: The topic that stores it.
            page: Which of its subscriptions to return. The columns are `filter`, `qos` and `group`.

        Returns:
            Its state, connection, will and subscriptions, and what has lately happened to it.

        Raises:
            ResourceNotFound: There is no such session. If it has ended lately, the error says why.
        """
        request = pb.DeviceRequest(
            topic=full(topic), client_id=client_id, page=page_message(page or PageRequest())
        )
        return read(Device, await invoke(self._transport, "GetDevice", request, pb.DeviceReply))

    async def disconnect(self, client_id: str, *, topic: str = DEFAULT_TOPIC) -> None:
        """Close a client's connection. A session with an expiry stays, with its backlog.

        The will is published after its delay, unless the client returns first.

        Args:
            client_id: Its client id.
            topic: The topic that stores its session.

        Raises:
            ResourceNotFound: There is no such session, or it is offline.
        """
        request = pb.DeviceRequest(topic=full(topic), client_id=client_id)
        await invoke(self._transport, "DisconnectDevice", request, pb.DoneReply)

    async def end_session(self, client_id: str, *, topic: str = DEFAULT_TOPIC) -> int:
        """Close a client's connection, and delete its subscriptions and its backlog durably.

        The will is published at once. Shared subscriptions take back their messages, except those
        in flight with QoS 2. The client can connect again, and then gets a new session.

        Args:
            client_id: Its client id.
            topic: The topic that stores its session.

        Returns:
            The number of messages that were in its backlog.

        Raises:
            ResourceNotFound: There is no such session.
        """
        request = pb.DeviceRequest(topic=full(topic), client_id=client_id)
        reply = await invoke(self._transport, "EndDeviceSession", request, pb.EndedSessionReply)
        return reply.backlog_messages

    async def list_retained(
        self,
        prefix: str = "",
        *,
        mqtt_filter: str = "",
        topic: str = DEFAULT_TOPIC,
        limit: int = DEFAULT_LIMIT,
        after: str = "",
    ) -> RetainedPage:
        """List one level of the tree of retained messages, or those that match a filter.

        Args:
            prefix: Empty for the first level, or an MQTT topic and a slash, such as `site/7/`.
            mqtt_filter: A topic filter to search by instead, such as `site/+/state`.
            topic: The topic that stores them.
            limit: The maximum number of MQTT topics, up to 1,000.
            after: The `next_after` of the previous page.

        Returns:
            One page of MQTT topics, with the start of their payloads.
        """
        PageRequest(limit=limit)  # checks the range
        request = pb.ListRetainedRequest(
            topic=full(topic), prefix=prefix, mqtt_filter=mqtt_filter, limit=limit, after=after
        )
        reply = await invoke(self._transport, "ListRetained", request, pb.RetainedPageReply)
        return read(RetainedPage, reply)

    async def get_retained(self, mqtt_topic: str, *, topic: str = DEFAULT_TOPIC) -> RetainedMessage:
        """Read one retained message.

        Args:
            mqtt_topic: Its MQTT topic.
            topic: The topic that stores it.

        Returns:
            The message, with its whole payload.

        Raises:
            MessageNotFound: The MQTT topic has no retained message.
        """
        request = pb.RetainedRequest(topic=full(topic), mqtt_topic=mqtt_topic)
        reply = await invoke(self._transport, "GetRetained", request, pb.RetainedReply)
        return read(RetainedMessage, reply.message)

    async def delete_retained(self, mqtt_topic: str, *, topic: str = DEFAULT_TOPIC) -> None:
        """Delete one retained message as a client does, by publishing an empty one with QoS 0.

        Connected subscribers get that empty message.

        Args:
            mqtt_topic: Its MQTT topic.
            topic: The topic that stores it.

        Raises:
            MessageNotFound: The MQTT topic has no retained message.
        """
        request = pb.RetainedRequest(topic=full(topic), mqtt_topic=mqtt_topic)
        await invoke(self._transport, "DeleteRetained", request, pb.DoneReply)
