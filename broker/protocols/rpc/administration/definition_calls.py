"""The gRPC handlers that import and export RabbitMQ's definitions."""

import json
from typing import Final

from broker.protocols.rpc.administration.serves import serves
from broker.service.administration import operations as ops
from broker.service.administration.definitions.importer import off_loop
from broker.service.administration.operations import AdministrationApi
from magnetar.admin.exchange_values import MAX_DEFINITIONS_BYTES
from magnetar.errors import InvalidArgument
from magnetar.wire import admin_pb2 as pb

STEP_S: Final = 10.0
"""How long one call starts changes. It must end well within the client's timeout."""


class DefinitionCalls:
    """Handles ImportDefinitions and ExportDefinitions."""

    def __init__(self, administration: AdministrationApi) -> None:
        self._api = administration

    @serves(ops.DefinitionsImporter.run)
    async def ImportDefinitions(
        self, request: pb.ImportDefinitionsRequest, reply: pb.DefinitionsReply
    ) -> None:
        document = request.document
        with self._api.importer.admitted(len(document)):
            definitions, reply.remaining = await self._api.importer.run(
                document,
                vhosts=dict(request.vhosts),
                dry_run=request.dry_run,
                is_continued=request.is_continued,
                max_s=STEP_S,
            )
            if not request.is_continued:
                reply.document = await off_loop(
                    lambda: json.dumps(definitions.report(), default=_fields, separators=(",", ":"))
                )

    @serves(ops.DefinitionsExporter.of_namespaces)
    async def ExportDefinitions(
        self, request: pb.ExportDefinitionsRequest, reply: pb.DefinitionsReply
    ) -> None:
        document = await self._api.exporter.of_namespaces(request.namespaces)
        text = json.dumps(document, separators=(",", ":"))
        if len(text) > MAX_DEFINITIONS_BYTES:
            raise InvalidArgument(
                f"the definitions have {len(text):,} bytes, and the limit is"
                f" {MAX_DEFINITIONS_BYTES:,}; export fewer namespaces at a time"
            )
        reply.document = text


def _fields(value: object) -> dict[str, object]:
    """Return a dataclass's fields without copying them, which `asdict` does slowly."""
    return {name: getattr(value, name) for name in getattr(value, "__dataclass_fields__", ())}
