"""`magnetar admin permissions`."""

from __future__ import annotations

from typing import Annotated

import typer

from magnetar.cli import completion
from magnetar.cli.admin.arguments import OfNamespace, OfTopic, administration
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import dump, plain, table

app = typer.Typer(
    help="Permissions: who may produce, consume and administer.", no_args_is_help=True,
    rich_markup_mode=None,
)
Role = Annotated[str, typer.Argument(metavar="ROLE", help="Whom a token names.")]
OfTenant = Annotated[str, typer.Option(
    "--tenant", help="Name of a tenant.", autocompletion=completion.tenants)]


@app.command()
@with_json_switch
def grant(
    role: Role,
    actions: Annotated[
        str, typer.Argument(
            metavar="ACTIONS", help="produce, consume or produce,consume; admin for a tenant.")],
    tenant: OfTenant = "",
    namespace: OfNamespace = "",
    topic: OfTopic = "",
    subscription_prefix: Annotated[
        str, typer.Option(help="Consume by subscriptions whose names begin so.")] = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Let a role do this, in the place of what it might do there before.

    \b
    magnetar admin permissions grant billing produce,consume --namespace shop/orders
    """
    with administration(url) as admin:
        _print(admin.permissions.grant(
            role, actions.split(","), tenant=tenant, namespace=namespace, topic=topic,
            subscription_prefix=subscription_prefix), output)


@app.command()
@with_json_switch
def revoke(
    role: Role, tenant: OfTenant = "", namespace: OfNamespace = "", topic: OfTopic = "",
    output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Take back what a role was granted right there. Its clients are cut off within 2 s."""
    with administration(url) as admin:
        _print(
            admin.permissions.revoke(role, tenant=tenant, namespace=namespace, topic=topic), output)


@app.command("list")
@with_json_switch
def list_permissions(
    tenant: OfTenant = "", namespace: OfNamespace = "", output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List who may do what with a namespace, or administer a tenant."""
    with administration(url) as admin:
        _print(admin.permissions.list(tenant=tenant, namespace=namespace), output)


def _print(found: object, output: Format) -> None:
    rows = plain(found)
    if output.structured:
        dump(output, rows)
    else:
        table(
            [{**row, "actions": ",".join(row["actions"])} for row in rows],
            "nobody has permissions there")
