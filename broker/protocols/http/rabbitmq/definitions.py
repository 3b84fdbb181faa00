"""Routes that export and import definitions, as `magnetar exchanges` does."""

from typing import Final

from broker.protocols.http.rabbitmq.bodies import read_content
from broker.protocols.http.rabbitmq.route import Json, ManagementCall, ManagementRoute
from broker.service.administration import operations as ops
from magnetar.admin.exchange_values import MAX_DEFINITIONS_BYTES


async def _export(call: ManagementCall) -> Json:
    return await call.api.exporter.of_namespaces()


async def _export_one(call: ManagementCall) -> Json:
    return await call.api.exporter.of_one(*await call.namespaces())


async def _import(call: ManagementCall) -> Json | None:
    """Tools ignore the response's body, so a lack of permission refuses the whole import."""
    (into,) = await call.namespaces() if "vhost" in call.path else ("",)
    size_bytes = call.request.content_length
    if size_bytes is None or "Content-Encoding" in call.request.headers:
        size_bytes = MAX_DEFINITIONS_BYTES
    with call.api.importer.admitted(size_bytes):
        document = await read_content(call.request, MAX_DEFINITIONS_BYTES)
        outcome = await call.api.importer.run(document, into=into, is_strict=True)
    return {"left_out": left_out} if (left_out := outcome.definitions.left_out) else None


ROUTES: Final = (
    ManagementRoute("GET", "definitions", ops.DefinitionsExporter.of_namespaces, _export),
    ManagementRoute("GET", "definitions/{vhost}", ops.DefinitionsExporter.of_one, _export_one),
    *(
        ManagementRoute("POST", path, operation, _import, reads_body=True)
        for path, operation in (
            ("definitions", ops.DefinitionsImporter.run),
            ("definitions/{vhost}", ops.Exchanges.set_policy),
        )
    ),
)
