"""`magnetar admin schemas`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from magnetar.cli.admin.arguments import Yes, administration, confirm
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl, Topic
from magnetar.cli.printing import dump, table, when
from magnetar.errors import InvalidArgument
from magnetar.escapes import escaped_text
from magnetar.schema_info import SchemaInfo

MAX_FILE_BYTES = 1 << 20

app = typer.Typer(
    help="Show, check, upload and delete the schemas of topics.",
    no_args_is_help=True,
    rich_markup_mode=None,
)
Type = Annotated[
    str,
    typer.Option(
        "--type",
        help="AVRO, JSON, JSON_SCHEMA, PROTOBUF, PROTOBUF_NATIVE, or a primitive such as STRING.",
    ),
]
File = Annotated[
    Path | None,
    typer.Option("--file", "-f", help="File with the definition. A primitive type has none."),
]


def _schema(kind: str, file: Path | None) -> SchemaInfo:
    if file is None:
        return SchemaInfo(kind)
    try:
        with file.open("rb") as opened:
            content = opened.read(MAX_FILE_BYTES + 1)
        if len(content) > MAX_FILE_BYTES:
            raise InvalidArgument(f"{file} is too large for a schema definition")
        return SchemaInfo(kind, content.decode("utf-8-sig"))
    except (OSError, UnicodeDecodeError) as error:
        raise InvalidArgument(f"cannot read {file} as UTF-8 text: {error}") from error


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
        text = found.schema.definition.replace("\r\n", "\n").rstrip() or found.schema.type
        typer.echo(escaped_text(text))


@app.command()
def upload(topic: Topic, kind: Type, file: File = None, url: ServiceUrl = DEFAULT_URL) -> None:
    """Add a version, unless the topic already has this schema.

    \b
    magnetar admin schemas upload orders --type avro --file order.avsc
    """
    schema = _schema(kind, file)
    with administration(url) as admin:
        found = admin.schemas.upload(topic, schema)
    typer.echo(f"version {found.version}")


@app.command()
def check(topic: Topic, kind: Type, file: File = None, url: ServiceUrl = DEFAULT_URL) -> None:
    """Fail if a schema is incompatible with the topic's.

    \b
    magnetar admin schemas check orders --type avro --file order.avsc
    """
    schema = _schema(kind, file)
    with administration(url) as admin:
        admin.schemas.check(topic, schema)
    typer.echo("compatible")


@app.command()
def delete(
    topic: Topic,
    force: Annotated[
        bool,
        typer.Option("--force", help="Also remove the definitions that stored messages need."),
    ] = False,
    yes: Yes = False,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Delete all versions, so that the topic accepts any schema next."""
    confirm(yes, f"deletes all schema versions of {topic}", topic)
    with administration(url) as admin:
        admin.schemas.delete(topic, force=force)
