"""Generates the OpenAPI document from the table of routes."""

import json
from functools import cache
from http import HTTPStatus
from typing import Any, Final

from pydantic.json_schema import JsonSchemaMode

from broker.protocols.http.rest.models import Reason
from broker.protocols.http.rest.path_parts import PARTS, PLACEHOLDER
from broker.protocols.http.rest.results import SchemaGenerator, adapter_for
from broker.protocols.http.rest.route import BYTES, JSON, Route
from broker.protocols.http.rest.routes import ROUTES
from magnetar import __version__

Json = dict[str, Any]

ABOUT: Final = (
    "Administration of Magnetar with the paths, bodies and status codes of Pulsar's REST API, v2."
    " The paths below /messaging publish and consume messages. Any broker accepts any call."
)
SECURITY_SCHEMES: Final = {
    "token": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"},
    "password": {"type": "http", "scheme": "basic"},
}
PROBLEMS: Final = {
    HTTPStatus.BAD_REQUEST: "The path, query or body is malformed.",
    HTTPStatus.UNAUTHORIZED: "The header `Authorization` is missing, or not accepted.",
    HTTPStatus.FORBIDDEN: "The role lacks the permission, or the request is cross-site.",
    HTTPStatus.NOT_FOUND: "There is no such tenant, namespace, topic, subscription or message.",
    HTTPStatus.METHOD_NOT_ALLOWED: "Not possible for this kind of topic, or in this version.",
    HTTPStatus.CONFLICT: "The resource already exists, is not empty, or was changed concurrently.",
    HTTPStatus.PRECONDITION_FAILED: "A name or value is not allowed, or the resource is in use.",
    HTTPStatus.NOT_IMPLEMENTED: "A field or parameter requests an unsupported feature.",
    HTTPStatus.SERVICE_UNAVAILABLE: (
        "A server is unavailable or timed out. Check whether the call took effect, then retry."
    ),
}
PROBLEMS_OF_BODIES: Final = {
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE: "The body is too long.",
    HTTPStatus.UNSUPPORTED_MEDIA_TYPE: "The body is not sent as JSON.",
}
PROBLEMS_OF_MESSAGING: Final = {
    HTTPStatus.CONFLICT: "Another client has exclusive access, or a limit is reached.",
    HTTPStatus.PRECONDITION_FAILED: "The topic is terminated, or does not support an option.",
    HTTPStatus.TOO_MANY_REQUESTS: "The broker or the topic is overloaded. Retry later.",
}


class _Schemas:
    """Generates JSON schemas, and collects the named models that they refer to."""

    def __init__(self) -> None:
        self.models: dict[str, Json] = {}

    def of(self, kind: Any, mode: JsonSchemaMode) -> Json:
        schema = adapter_for(kind).json_schema(
            ref_template="#/components/schemas/{model}", schema_generator=SchemaGenerator, mode=mode
        )
        models = schema.pop("$defs", {})
        if mode == "serialization":
            for one in (schema, *models.values()):
                _make_nullable_optional(one)
        self.models |= models
        return schema


def _make_nullable_optional(schema: Json) -> None:
    """Do not require the fields that can be null, because a response omits them then."""
    if "required" in schema:
        fields = schema["properties"]
        schema["required"] = [one for one in schema["required"] if not _may_be_null(fields[one])]


def _parameters(route: Route, schemas: _Schemas) -> list[Json]:
    found: list[Json] = [
        {
            "name": name,
            "in": "path",
            "required": True,
            "description": PARTS[name].meaning,
            "schema": schemas.of(PARTS[name].type, "validation"),
        }
        for name in PLACEHOLDER.findall(route.path)
    ]
    if route.query is not None:
        query = schemas.of(route.query, "validation")
        found += [
            {
                "name": name,
                "in": "query",
                "required": name in query.get("required", ()),
                "schema": schema,
            }
            for name, schema in query["properties"].items()
        ]
    return found


def _successes(route: Route, schemas: _Schemas) -> Json:
    if route.response is None:
        return {"204": {"description": "Done."}}
    schema = {} if route.media == BYTES else schemas.of(route.response, "serialization")
    found: Json = {}
    if route.media == BYTES and route.is_messaging:
        found["204"] = {"description": "No message arrived in time."}
    if _may_be_null(schema):
        schema["anyOf"].remove({"type": "null"})
        found["204"] = {"description": "Not set."}
    return {"200": {"description": "Done.", "content": {route.media: {"schema": schema}}}, **found}


def _operation(route: Route, heading: str, schemas: _Schemas) -> Json:
    problems = PROBLEMS | (PROBLEMS_OF_BODIES if route.body is not None else {})
    problems |= PROBLEMS_OF_MESSAGING if route.is_messaging else {}
    problems.setdefault(route.bad_value, "The value is not allowed.")
    reason = {"$ref": "#/components/schemas/Reason"}
    operation: Json = {
        "operationId": _name_of(route),
        "tags": [heading],
        "summary": route.summary,
        "x-operation": route.operation.name,
        "parameters": _parameters(route, schemas),
        "responses": _successes(route, schemas)
        | {
            str(int(status)): {"description": text, "content": {JSON: {"schema": reason}}}
            for status, text in problems.items()
        },
    }
    if route.body is bytes:
        operation["requestBody"] = {"required": False, "content": {BYTES: {"schema": {}}}}
    elif route.body is not None:
        schema = schemas.of(route.body, "validation")
        operation["requestBody"] = {
            "required": not _may_be_null(schema),
            "content": {JSON: {"schema": schema}},
        }
    return operation


def _may_be_null(schema: Json) -> bool:
    return {"type": "null"} in schema.get("anyOf", ())


def _name_of(route: Route) -> str:
    """Return a unique, readable OpenAPI operation id for a route."""
    rest = route.path.split("/", 3)[3]
    return "_".join([route.method.lower(), *rest.replace("{", "").replace("}", "").split("/")])


@cache
def document_text() -> str:
    """Return the OpenAPI 3.1 document as JSON."""
    return json.dumps(_document())


def _document() -> Json:
    schemas = _Schemas()
    schemas.models["Reason"] = schemas.of(Reason, "serialization")
    paths: dict[str, Json] = {}
    for heading, routes in ROUTES.items():
        for route in routes:
            methods = paths.setdefault(route.path, {})
            methods[route.method.lower()] = _operation(route, heading, schemas)
    return {
        "openapi": "3.1.0",
        "info": {"title": "Magnetar", "version": __version__, "description": ABOUT},
        "servers": [{"url": "."}],  # relative, for a proxy that adds a prefix
        "tags": [{"name": heading} for heading in ROUTES],
        "paths": paths,
        "security": [{}, *({name: []} for name in SECURITY_SCHEMES)],
        "components": {"schemas": schemas.models, "securitySchemes": SECURITY_SCHEMES},
    }
