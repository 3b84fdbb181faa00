"""Single messages of a topic."""

from __future__ import annotations

from magnetar.admin.codec import id_message, id_of, read
from magnetar.admin.topic_values import StoredMessage
from magnetar.admin.topics import full
from magnetar.admin.transport import Transport, invoke
from magnetar.message_id import MessageId
from magnetar.wire import admin_pb2 as pb


class Messages:
    """Looks up messages without consuming them, as `client.admin.messages`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def get(self, topic: str, message_id: MessageId) -> StoredMessage:
        """Return a message by its id.

        Args:
            topic: The topic's name.
            message_id: The message's id.

        Returns:
            The message, with its payload truncated to 1 MiB.

        Raises:
            TopicNotFound: The topic does not exist.
            MessageNotFound: The message was deleted or never existed.
            InvalidArgument: The id belongs to another topic.
        """
        request = pb.GetMessageRequest(topic=full(topic), message_id=id_message(message_id))
        reply = await invoke(self._transport, "GetMessage", request, pb.GetMessageReply)
        return read(StoredMessage, reply.message)

    async def first_ids(self, topic: str, from_ms: int) -> tuple[MessageId, ...]:
        """Find the first message that was stored at or after a time.

        Args:
            topic: The topic's name.
            from_ms: The time, in milliseconds since the epoch.

        Returns:
            The id of the first matching message in each partition. Partitions without a match are
            left out. For a topic without partitions, there is at most one id.

        Raises:
            TopicNotFound: The topic does not exist.
        """
        request = pb.FirstMessageIdsRequest(topic=full(topic), from_ms=from_ms)
        reply = await invoke(self._transport, "FirstMessageIds", request, pb.MessageIdsReply)
        return tuple(id_of(one) for one in reply.message_ids)

    async def last_ids(self, topic: str) -> tuple[MessageId, ...]:
        """Find the newest message of a topic.

        Args:
            topic: The topic's name.

        Returns:
            One id for each partition that is not empty. For a topic without partitions, there is at
            most one id.

        Raises:
            TopicNotFound: The topic does not exist.
        """
        request = pb.TopicRequest(topic=full(topic))
        reply = await invoke(self._transport, "LastMessageIds", request, pb.MessageIdsReply)
        return tuple(id_of(one) for one in reply.message_ids)
