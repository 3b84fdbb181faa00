"""Pulsar's routes of the schema registry, and those that list and compare schemas."""

from http import HTTPStatus
from typing import Final

from pydantic import Field

from broker.protocols.http.rest.models import Count, MapOf, Model
from broker.protocols.http.rest.paging import ScopedQuery
from broker.protocols.http.rest.route import Call, RouteTable
from broker.schemas.definitions import identity_of, normalized
from broker.schemas.files import SchemaFile
from broker.service.administration import operations as ops
from broker.service.administration.schemas.operations import Named
from magnetar.admin.schema_values import SchemaDiff, SubjectList
from magnetar.errors import IncompatibleSchema, ResourceNotFound
from magnetar.schema_info import SchemaInfo, SchemaVersion
from magnetar.topic import TopicName

ROUTES: Final = RouteTable()
SCHEMAS: Final = "/admin/v2/schemas/{tenant}/{namespace}/{topic}"


class NewSchema(Model):
    """A schema. `schema` is its definition, as JSON in a string, or the text of a .proto file."""

    type: str
    definition: str | None = Field(default="", alias="schema")
    properties: MapOf[str, str] | None = None


class StoredSchema(Model):
    """One version of a topic's schema. `data` is its definition."""

    version: int
    type: str
    timestamp: int
    data: str
    properties: dict[str, str]


class StoredSchemas(Model):
    """The versions of a topic's schema, oldest first."""

    get_schema_responses: list[StoredSchema]


class SchemaNumber(Model):
    """The number of a version."""

    version: int


class Compatibility(Model):
    """Whether the topic would accept a schema, and if not, why."""

    is_compatibility: bool
    compatibility: bool
    schema_compatibility_strategy: str
    reason: str


class SchemaDeletion(Model):
    """Whether to remove the definitions too, which stored messages may need."""

    force: bool = False


class ComparedVersions(Model):
    """Two versions. By default, `new` is the latest, and `old` the one before it."""

    old: Count | None = None
    new: Count | None = None


def _topic(call: Call) -> TopicName:
    return TopicName.parse(call.topic)


def _schema(call: Call) -> SchemaInfo:
    return SchemaInfo(call.body.type, call.body.definition or "", call.body.properties or {})


async def _of_file(call: Call) -> SchemaInfo:
    return await call.administration.schemas.schema_in(_topic(call), SchemaFile(_schema(call)))


@ROUTES.add("GET", "/admin/v2/subjects", ops.Schemas.list, query=ScopedQuery)
async def _subjects(call: Call) -> SubjectList:
    """List the topics' schemas and Confluent's subjects."""
    query, schemas = call.query, call.administration.schemas
    return await schemas.list(query.tenant, query.namespace, query.request())


@ROUTES.add(
    "GET",
    "/admin/v2/subjects/{tenant}/{namespace}/{subject}/diff",
    ops.Schemas.versions,
    query=ComparedVersions,
)
@ROUTES.add(
    "GET",
    f"{SCHEMAS}/diff",
    ops.Schemas.get,
    summary="Compare two versions of the schema",
    query=ComparedVersions,
)
async def _diff(call: Call) -> SchemaDiff:
    """Compare two versions of a subject, which count from 1."""
    subject = call.path.get("subject", "")
    named = Named.of("" if subject else call.topic, call.namespace, subject)
    versions = await call.administration.schemas.versions(named)
    return await versions.diff(call.query.old, call.query.new)


def _stored(one: SchemaVersion) -> StoredSchema:
    return StoredSchema(
        version=one.version,
        type=one.schema.type,
        timestamp=one.created_ms,
        data=one.schema.definition,
        properties=dict(one.schema.properties),
    )


@ROUTES.add("GET", f"{SCHEMAS}/schema", ops.Schemas.get)
@ROUTES.add(
    "GET", f"{SCHEMAS}/schema/{{version}}", ops.Schemas.get, summary="Get one version of the schema"
)
async def _get(call: Call) -> StoredSchema:
    """Get the latest schema."""
    return _stored(await call.administration.schemas.get(_topic(call), call.path.get("version")))


@ROUTES.add("GET", f"{SCHEMAS}/schemas", ops.Schemas.history)
async def _list(call: Call) -> StoredSchemas:
    """List the versions."""
    history = await call.administration.schemas.history(_topic(call))
    return StoredSchemas(get_schema_responses=[*map(_stored, history.current)])


@ROUTES.add(
    "POST",
    f"{SCHEMAS}/schema",
    ops.Schemas.upload,
    body=NewSchema,
    bad_value=HTTPStatus.UNPROCESSABLE_ENTITY,
)
async def _upload(call: Call) -> SchemaNumber:
    """Add a version, unless the topic has this schema."""
    found = await call.administration.schemas.upload(_topic(call), await _of_file(call))
    return SchemaNumber(version=found.version)


@ROUTES.add("DELETE", f"{SCHEMAS}/schema", ops.Schemas.delete, query=SchemaDeletion)
async def _delete(call: Call) -> SchemaNumber:
    """Delete all versions."""
    last = await call.administration.schemas.delete(_topic(call), force=call.query.force)
    return SchemaNumber(version=last)


@ROUTES.add(
    "POST",
    f"{SCHEMAS}/compatibility",
    ops.Schemas.check,
    body=NewSchema,
    bad_value=HTTPStatus.UNPROCESSABLE_ENTITY,
)
async def _check(call: Call) -> Compatibility:
    """Check whether a schema is compatible."""
    reason = ""
    try:
        await call.administration.schemas.check(_topic(call), await _of_file(call))
    except IncompatibleSchema as error:
        reason = str(error)
    policies = await call.broker.resolver.resolve(_topic(call))
    return Compatibility(
        is_compatibility=not reason,
        compatibility=not reason,
        schema_compatibility_strategy=policies.schema_compatibility.upper(),
        reason=reason,
    )


@ROUTES.add(
    "POST",
    f"{SCHEMAS}/version",
    ops.Schemas.history,
    body=NewSchema,
    bad_value=HTTPStatus.UNPROCESSABLE_ENTITY,
)
async def _find(call: Call) -> SchemaNumber:
    """Find the version of a schema."""
    wanted = identity_of(normalized(_schema(call)))
    for one in (await call.administration.schemas.history(_topic(call))).current:
        if identity_of(one.schema) == wanted:
            return SchemaNumber(version=one.version)
    raise ResourceNotFound(f"{call.topic} does not have this schema")
