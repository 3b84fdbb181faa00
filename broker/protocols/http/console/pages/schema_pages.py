"""The schemas of all namespaces, the versions of one, and uploading or checking a new version."""

from typing import Final

from broker.protocols.http.console.listing import Listing
from broker.protocols.http.console.page import (
    NAMESPACE,
    TOPIC,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.schemas.differences import changed_fields
from broker.schemas.files import SchemaFile, root_message
from broker.service.administration import operations as ops
from broker.service.administration.paging import Rows
from broker.service.administration.schemas.operations import SHOWN_COLUMNS, Named
from magnetar.admin.pages import PageRequest
from magnetar.admin.schema_values import SchemaSubject
from magnetar.escapes import escaped_text
from magnetar.schema_info import SchemaInfo
from magnetar.topic import TopicName

PAGE_VERSIONS: Final = 10
SHOWN_CHANGES: Final = 8
"""The number of changed fields that the question before an upload names."""
SHOWN_CHARACTERS: Final = 60_000
MAX_NUMBER: Final = 2**62


async def _schemas(call: PageCall) -> Values:
    async def fetch(page: PageRequest) -> Rows[SchemaSubject]:
        schemas = call.administration.schemas
        found = await schemas.list(call.text("tenant"), call.text("namespace"), page)
        return Rows(found.subjects, found.page)

    return {"schemas": await Listing.fetched("schemas", fetch, call.query, SHOWN_COLUMNS)}


def _number(call: PageCall, name: str) -> int | None:
    return call.number(name, maximum=MAX_NUMBER) if call.text(name) else None


async def _history(call: PageCall, named: Named) -> Values:
    schemas = call.administration.schemas
    versions = await schemas.versions(named)
    columns = {"type": lambda one: one.stored.schema.type, "version": lambda one: one.number}
    values: Values = {
        "template": "schema",
        "subject": named.subject.name,
        "is_own": not named.first_number,
        "policies": await schemas.compatibility(named.subject),
        "numbers": [one.number for one in versions.every],
        "versions": Listing(
            "versions", versions.every, call.query, columns, "-version", PAGE_VERSIONS
        ),
    }
    if not versions.every:
        return values
    shown, old = versions.pick(_number(call, "version")), _number(call, "from")
    has_other = old is not None or versions.before(shown) is not None
    text = escaped_text((await versions.text(shown)).replace("\r\n", "\n"))
    return values | {
        "shown": shown,
        "message": root_message(shown.stored.schema),
        "text": text[:SHOWN_CHARACTERS],
        "is_shortened": len(text) > SHOWN_CHARACTERS,
        "diff": await versions.diff(old, shown.number) if has_other else None,
    }


async def _of_topic(call: PageCall) -> Values:
    keys = Named.of("", call.namespace, f"{TopicName.parse(call.topic).local}-key")
    has_keys = bool((await call.administration.schemas.versions(keys)).every)
    named = keys if call.text("of") == "keys" else Named.of(call.topic)
    return await _history(call, named) | {"has_keys": has_keys}


async def _of_subject(call: PageCall) -> Values:
    if not (name := call.query.get("name")):
        return await _schemas(call) | {"template": "schemas"}
    return await _history(call, Named.of("", call.namespace, name)) | {"has_keys": False}


async def _given(call: PageCall) -> SchemaInfo:
    schema = SchemaInfo(call.text("type"), call.form.get("definition", ""))
    file = SchemaFile(schema, call.text("message"))
    return await call.administration.schemas.schema_in(TopicName.parse(call.topic), file)


async def _verdict(call: PageCall) -> tuple[bool, str]:
    """Return whether the schema is new, and what it changes. Raises IncompatibleSchema."""
    topic, schema, registry = TopicName.parse(call.topic), await _given(call), call.broker.schemas
    if known := await registry.check(topic, schema):
        return False, f"The topic already has this schema, as version {known.version}."
    if not (current := (await registry.history(topic)).current):
        return True, f"It is a valid {schema.type} schema, and would be the topic's first."
    changes = [f"{x.change} {x.path}" for x in changed_fields(current[-1].schema, schema)]
    more = f", and {len(changes) - SHOWN_CHANGES:,} more" * (len(changes) > SHOWN_CHANGES)
    listed = ", ".join(changes[:SHOWN_CHANGES]) + more or "no field"
    return True, f"It is compatible. Changes since version {current[-1].version}: {listed}."


async def _check(call: PageCall) -> Done:
    return Done(url("schema", topic=call.topic), (await _verdict(call))[1])


async def _ask_to_upload(call: PageCall) -> Question | None:
    is_new, text = await _verdict(call)
    text += " Later versions must be compatible with it, and it cannot be deleted alone."
    return Question("Upload this schema?", text, "Upload") if is_new else None


async def _upload(call: PageCall) -> Done:
    found = await call.administration.schemas.upload(
        TopicName.parse(call.topic), await _given(call)
    )
    page = url("schema", topic=call.topic, version=found.version)
    return Done(page, f"The topic has this schema as version {found.version}.")


PAGES: Final = (
    ConsolePage("schemas", ops.Schemas.list, _schemas),
    ConsolePage("schema", ops.Schemas.get, _of_topic, TOPIC),
    ConsolePage("subject", ops.Schemas.get, _of_subject, NAMESPACE),
)
ACTIONS: Final = (
    Action("check-schema", ops.Schemas.check, _check, TOPIC, private_fields=("definition",)),
    Action(
        "upload-schema",
        ops.Schemas.upload,
        _upload,
        TOPIC,
        _ask_to_upload,
        private_fields=("definition",),
    ),
)
