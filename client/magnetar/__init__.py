"""Magnetar's client SDK, CLI and the ground every server room shares.

    async with magnetar.Client("magnetar://127.0.0.1:6650") as client:
        async with await client.create_producer("greetings") as producer:
            message_id = await producer.send(b"hello")

Start reading at `magnetar.client` for the SDK, at `magnetar.entry` for what a message looks
like on the wire and on disk, and at `magnetar.runtime` for the seams (time, network, disk)
through which all protocol code reaches the world. Names are imported when first used, so that
`import magnetar` costs nothing; `magnetar.sync` is the same SDK without an event loop.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from magnetar._legacy_imports import install_legacy_imports

if TYPE_CHECKING:
    from magnetar.admin.schedule_values import ScheduleOutcome
    from magnetar.authentication import AuthenticationBasic, AuthenticationTLS, AuthenticationToken
    from magnetar.authentication.oauth2 import AuthenticationOauth2
    from magnetar.batch_receive_policy import BatchReceivePolicy
    from magnetar.client import Client
    from magnetar.dead_letter_policy import DeadLetterPolicy
    from magnetar.enums import (
        CompressionType,
        ConsumerType,
        HashingScheme,
        InitialPosition,
        PartitionsRoutingMode,
        ProducerAccessMode,
    )
    from magnetar.errors import MagnetarError
    from magnetar.handlers.requests import Reply
    from magnetar.interceptors import ConsumerInterceptor, ProducerInterceptor
    from magnetar.message import Message
    from magnetar.message_id import MessageId
    from magnetar.outgoing_message import OutgoingMessage
    from magnetar.receiving.acknowledgements import Acknowledgement
    from magnetar.receiving.consuming import Consumer
    from magnetar.receiving.pull import PullConsumer
    from magnetar.receiving.reader import Reader
    from magnetar.redelivery_backoff import RedeliveryBackoff
    from magnetar.redrive import RedriveReport
    from magnetar.scheduled_id import ScheduledId
    from magnetar.sending.partitioned_producer import PartitionedProducer
    from magnetar.sending.producer import Producer
    from magnetar.sending.ticket import Ticket, Tickets
    from magnetar.topic import TopicName

__version__ = "0.3.0.dev0"

__all__ = [
    "Acknowledgement",
    "AuthenticationBasic",
    "AuthenticationOauth2",
    "AuthenticationTLS",
    "AuthenticationToken",
    "BatchReceivePolicy",
    "Client",
    "CompressionType",
    "Consumer",
    "ConsumerInterceptor",
    "ConsumerType",
    "DeadLetterPolicy",
    "HashingScheme",
    "InitialPosition",
    "MagnetarError",
    "Message",
    "MessageId",
    "OutgoingMessage",
    "PartitionedProducer",
    "PartitionsRoutingMode",
    "Producer",
    "ProducerAccessMode",
    "ProducerInterceptor",
    "PullConsumer",
    "Reader",
    "RedeliveryBackoff",
    "RedriveReport",
    "Reply",
    "ScheduleOutcome",
    "ScheduledId",
    "Ticket",
    "Tickets",
    "TopicName",
    "__version__",
]

_MODULES = {
    "Acknowledgement": "receiving.acknowledgements",
    "AuthenticationBasic": "authentication",
    "AuthenticationOauth2": "authentication.oauth2",
    "AuthenticationTLS": "authentication",
    "AuthenticationToken": "authentication",
    "BatchReceivePolicy": "batch_receive_policy",
    "Client": "client",
    "CompressionType": "enums",
    "Consumer": "receiving.consuming",
    "ConsumerInterceptor": "interceptors",
    "ConsumerType": "enums",
    "DeadLetterPolicy": "dead_letter_policy",
    "HashingScheme": "enums",
    "InitialPosition": "enums",
    "MagnetarError": "errors",
    "Message": "message",
    "MessageId": "message_id",
    "OutgoingMessage": "outgoing_message",
    "PartitionedProducer": "sending.partitioned_producer",
    "PartitionsRoutingMode": "enums",
    "Producer": "sending.producer",
    "ProducerAccessMode": "enums",
    "ProducerInterceptor": "interceptors",
    "PullConsumer": "receiving.pull",
    "Reader": "receiving.reader",
    "RedeliveryBackoff": "redelivery_backoff",
    "RedriveReport": "redrive",
    "Reply": "handlers.requests",
    "ScheduleOutcome": "admin.schedule_values",
    "ScheduledId": "scheduled_id",
    "Ticket": "sending.ticket",
    "Tickets": "sending.ticket",
    "TopicName": "topic",
}


def __getattr__(name: str) -> Any:
    from importlib import import_module

    module = _MODULES.get(name)
    if module is None:
        raise AttributeError(f"module 'magnetar' has no attribute {name!r}")
    value = getattr(import_module(f"magnetar.{module}"), name)
    globals()[name] = value
    return value


install_legacy_imports()
