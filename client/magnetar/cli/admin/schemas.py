"""`magnetar admin schemas`."""

import json
from pathlib import Path
from typing import Annotated

import typer

from magnetar.cli.admin.arguments import NamespaceOption, Yes, administration, confirm
from magnetar.cli.admin.paging import Limit, Offset, Search, Sort, note_on
from magnetar.cli.admin.schema_files import read_imports, read_schema
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl, Topic
from magnetar.cli.printing import dump, line, report_change, report_result, table, when
from magnetar.errors import InvalidArgument
from magnetar.escapes import escaped_text
from magnetar.schema_info import PROTO_TEXT, SchemaInfo

app = typer.Typer(
    help="List, compare, upload and delete the schemas of topics.",
    no_args_is_help=True,
    rich_markup_mode=None,
)
Type = Annotated[
    str,
    typer.Option(
        "--type",
        help="AVRO, JSON, JSON_SCHEMA, PROTOBUF, PROTOBUF_NATIVE, or a primitive such as STRING."
        " Default: as the file shows.",
    ),
]
File = Annotated[
    Path | None,
    typer.Option(
        "--file", "-f", help="A .proto, .avsc or JSON Schema file. A primitive type has none."
    ),
]
Message = Annotated[
    str,
    typer.Option(
        help="Message type of a .proto file. Default: that of the latest version, or the first."
    ),
]


def _schema(kind: str, file: Path | None) -> tuple[SchemaInfo, dict[str, str]]:
    """Return the schema, and the files that it imports."""
    if file is not None:
        text = read_schema(file)
        return SchemaInfo(kind, text), read_imports(file, text)
    if not kind:
        raise InvalidArgument("give the schema's --file, or a primitive --type")
    return SchemaInfo(kind), {}


@app.command()
@with_json_switch
def subjects(
    tenant: Annotated[str, typer.Option(help="Only those of this tenant.")] = "",
    namespace: NamespaceOption = "",
    search: Search = "",
    sort: Sort = "",
    offset: Offset = 0,
    limit: Limit = 100,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List the schemas of all topics, and Confluent's subjects."""
    from magnetar.admin.pages import PageRequest

    page = PageRequest(search, sort, offset, limit)
    with administration(url) as admin:
        found = admin.schemas.subjects(tenant=tenant, namespace=namespace, page=page)
    if output.structured:
        dump(output, found)
        return
    rows = [
        {
            "namespace": one.namespace,
            "subject": one.name,
            "type": one.type or "deleted",
            "versions": one.versions,
            "compatibility": one.compatibility,
            "changed": when(one.changed_ms),
        }
        for one in found.subjects
    ]
    table(rows, "no schemas")
    note_on(found.page, offset, len(rows))


@app.command()
@with_json_switch
def diff(
    topic: Annotated[str, typer.Argument(metavar="[TOPIC]", help="Name of the topic.")] = "",
    old: Annotated[
        int | None, typer.Option("--from", min=0, help="Old version. Default: the one before.")
    ] = None,
    new: Annotated[
        int | None, typer.Option("--to", min=0, help="New version. Default: the latest.")
    ] = None,
    subject: Annotated[
        str, typer.Option(help="Subject of Confluent's API, whose versions count from 1.")
    ] = "",
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Show the fields and lines that differ between two versions.

    \b
    magnetar admin schemas diff orders --from 0 --to 2
    magnetar admin schemas diff --subject orders-key --namespace shop/sales
    """
    with administration(url) as admin:
        found = admin.schemas.diff(topic, old, new, subject=subject, namespace=namespace)
    if output.structured:
        dump(output, found)
        return
    rows = [
        {"field": one.path, "change": one.change, "before": one.before, "after": one.after}
        for one in found.fields
    ]
    table(rows, "no field differs")
    for text in ("", f"--- version {found.old_version}", f"+++ version {found.new_version}"):
        line(text)
    for text in found.lines:
        typer.echo(escaped_text(text))


@app.command("list")
@with_json_switch
def list_versions(
    topic: Topic, output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL
) -> None:
    """List the versions of a topic's schema."""
    with administration(url) as admin:
        found = admin.schemas.list(topic)
    if output.structured:
        dump(output, found)
        return
    rows = [
        {"version": one.version, "type": one.schema.type, "created": when(one.created_ms)}
        for one in found
    ]
    table(rows, "no schema")


@app.command()
@with_json_switch
def get(
    topic: Topic,
    version: Annotated[
        int | None, typer.Option("--version", min=0, help="Default: the latest.")
    ] = None,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Print the definition of a topic's schema.

    For a primitive type, which has none, the type's name is printed.
    """
    with administration(url) as admin:
        found = admin.schemas.get(topic, version)
    if output.structured:
        dump(output, found)
    else:
        text = found.schema.properties.get(PROTO_TEXT, found.schema.definition)
        typer.echo(escaped_text(text.replace("\r\n", "\n").rstrip() or found.schema.type))


@app.command()
@with_json_switch
def upload(
    topic: Topic,
    kind: Type = "",
    file: File = None,
    message: Message = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Add a version, unless the topic already has this schema.

    \b
    magnetar admin schemas upload orders --file order.avsc
    magnetar admin schemas upload orders --file shop.proto --message Order
    """
    schema, imports = _schema(kind, file)
    with administration(url) as admin:
        found = admin.schemas.upload(topic, schema, message=message, imports=imports)
    report_result(output, f"version {found.version}", topic=topic, version=found.version)
    if PROTO_TEXT in found.schema.properties and not message:
        chosen = json.loads(found.schema.definition)["rootMessageTypeName"]
        typer.echo(escaped_text(f"its payloads have the type {chosen}; see --message"), err=True)


@app.command()
@with_json_switch
def check(
    topic: Topic,
    kind: Type = "",
    file: File = None,
    message: Message = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Fail if a schema is incompatible with the topic's.

    \b
    magnetar admin schemas check orders --file order.avsc
    """
    schema, imports = _schema(kind, file)
    with administration(url) as admin:
        admin.schemas.check(topic, schema, message=message, imports=imports)
    report_result(output, "compatible", topic=topic, compatible=True)


@app.command()
@with_json_switch
def delete(
    topic: Topic,
    force: Annotated[
        bool,
        typer.Option("--force", help="Also remove the definitions that stored messages need."),
    ] = False,
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Delete all versions, so that the topic accepts any schema next."""
    confirm(yes, f"deletes all schema versions of {topic}", topic)
    with administration(url) as admin:
        admin.schemas.delete(topic, force=force)
    report_change(output, f"deleted the schemas of {topic}", topic=topic)
