"""Fetches the schemas that wrote the received entries, so that `Message.value` need not wait."""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from magnetar.entry import NO_SCHEMA_VERSION, EntryView, Flag, parse_prefix, schema_version_of
from magnetar.errors import InvalidFrame, ResourceNotFound
from magnetar.links.connection import Connections
from magnetar.receiving.picked_view import PickedView
from magnetar.schema import AvroSchema, Schema, Undecodable, info_of
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.frames import Delivered
from magnetar.wire.schemas import schema_message, schema_of

MAX_KEPT: Final = 100


class WriterSchemas:
    """The decoders of one topic's Avro consumer.

    They are kept by ledger, because a re-created topic uses the same versions for other schemas.
    """

    def __init__(self, connections: Connections, topic: TopicName, reader: AvroSchema) -> None:
        from magnetar.admin.any_broker import AnyBroker

        self._transport = AnyBroker(connections, f"{topic.tenant}/{topic.namespace}")
        self._sites = connections.sites
        self._topic = topic.full
        self._reader = reader
        self.clear()

    def clear(self) -> None:
        """Forget the fetched schemas."""
        from magnetar.receiving.prefixed_avro import SchemaIds

        self._decoders: dict[tuple[int, int, int], Schema] = {}
        self._ids: dict[int, SchemaIds] = defaultdict(
            lambda: SchemaIds(self._transport, self._topic, self._reader)
        )
        """By cluster, because each has its own ids."""

    async def fetch(
        self, deliveries: Iterable[Delivered | pb.Delivery], cluster: int
    ) -> dict[tuple[int, int], Schema]:
        """Return the decoders of these entries by (ledger id, schema version)."""
        needed, unversioned = set(), []
        for one in deliveries:
            with suppress(InvalidFrame):  # reported when the entry is queued
                batch = parse_prefix(one.entry)[1]
                needed.add((one.ledger_id, version := schema_version_of(batch)))
                if version == NO_SCHEMA_VERSION:
                    unversioned += _payloads(batch, one.picked)
        if len(self._decoders) > MAX_KEPT:
            self.clear()
        found, by_id = {}, await self._ids[cluster].decoder(unversioned)
        for ledger_id, version in sorted(needed):
            if version == NO_SCHEMA_VERSION:
                found[ledger_id, version] = by_id
                continue
            if (decoder := self._decoders.get((cluster, ledger_id, version))) is None:
                decoder = await self._decoder(version, cluster)
            found[ledger_id, version] = self._decoders[cluster, ledger_id, version] = decoder
        return found

    async def _decoder(self, version: int, cluster: int) -> Schema:
        # `admin.schemas` would take 50 ms to import.
        from magnetar.admin.transport import invoke
        from magnetar.wire.admin_pb2 import GetSchemaRequest, SchemaReply

        request = GetSchemaRequest(topic=self._topic, version=version)
        try:
            reply = await invoke(self._transport, "GetSchema", request, SchemaReply)
        except ResourceNotFound as error:
            return Undecodable(f"the schema that wrote it is lost: {error}")
        if self._sites.cluster_of(self._topic) != cluster:
            return Undecodable("it is from the cluster before a failover, and will arrive again")
        return self._reader.for_writer(schema_of(reply.schema.schema))


def _payloads(batch: memoryview, picked: bytes) -> list[bytes]:
    if picked:
        cut = PickedView(batch, picked)
        return [cut.payload(index) for index in cut.indexes]
    return EntryView(batch).payloads()


def writer_schemas(
    connections: Connections, topic: TopicName, schema: Schema | None
) -> WriterSchemas | None:
    """Return a cache of the writers' schemas, or None if `schema` decodes without them."""
    return WriterSchemas(connections, topic, schema) if isinstance(schema, AvroSchema) else None


def decoder_of(decoders: dict[tuple[int, int], Schema], ledger_id: int, view: EntryView) -> Schema:
    has_version = view.header.flags & Flag.SCHEMA_VERSIONS
    version = view.numbers(Flag.SCHEMA_VERSIONS)[0] if has_version else NO_SCHEMA_VERSION
    return decoders.get((ledger_id, version)) or Undecodable("its schema version is unreadable")


def checked_schema(schema: Schema | None) -> pb.SchemaInfo | None:
    """Return the schema that the broker checks for a new consumer. Text can read any JSON too."""
    info = info_of(schema)
    return None if info is None or info.type == "STRING" else schema_message(info)
