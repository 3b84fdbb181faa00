"""The schemas of topics."""

from __future__ import annotations

from broker.protocols.pulsar import commands_pb2 as pb
from broker.protocols.pulsar.errors import Code
from broker.protocols.pulsar.link import Link
from broker.protocols.pulsar.login import ConnectionLogin
from magnetar.errors import NotSupported

_UNSUPPORTED = "schemas are not supported; use the schema for bytes"


class Schemas:
    def __init__(self, link: Link, login: ConnectionLogin) -> None:
        self._link = link
        self._login = login

    async def admit_producer(self, request: pb.OpenProducer) -> bytes:
        """Return the version of a new producer's schema, or raise an error that refuses it."""
        if request.schema.type:
            raise NotSupported(_UNSUPPORTED)
        return b""

    async def admit_consumer(self, request: pb.Subscribe) -> None:
        """Raise an error if a new consumer's schema is refused."""
        if request.schema.type:
            raise NotSupported(_UNSUPPORTED)

    def get(self, request: pb.GetSchema) -> None:
        self._link.send(
            "schema_result",
            request_id=request.request_id,
            code=Code.TOPIC_NOT_FOUND,
            message="the topic has no schema",
        )

    def register(self, request: pb.RegisterSchema) -> None:
        self._link.send(
            "schema_registered",
            request_id=request.request_id,
            code=Code.NOT_ALLOWED,
            message=_UNSUPPORTED,
        )
