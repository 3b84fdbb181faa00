"""`magnetar admin tenants`."""

from __future__ import annotations

from typing import Annotated

import typer

from magnetar.cli import completion
from magnetar.cli.admin.arguments import Yes, administration, confirm
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, Properties, ServiceUrl, pairs
from magnetar.cli.printing import dump, names, plain, record

app = typer.Typer(
    help="Manage tenants, the teams that share a cluster.",
    no_args_is_help=True,
    rich_markup_mode=None,
)
Tenant = Annotated[
    str,
    typer.Argument(metavar="TENANT", help="Name of the tenant.", autocompletion=completion.tenants),
]


@app.command()
@with_json_switch
def create(
    tenant: Tenant,
    admin_role: Annotated[
        list[str] | None,
        typer.Option(metavar="ROLE", help="Role that may administer the tenant; can be repeated."),
    ] = None,
    cluster: Annotated[
        list[str] | None,
        typer.Option(
            metavar="CLUSTER",
            help="Cluster that the tenant may use; can be repeated. Default: all.",
        ),
    ] = None,
    property: Properties = None,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Create a tenant.

    \b
    magnetar admin tenants create shop --admin-role shop-operators
    """
    with administration(url) as admin:
        made = admin.tenants.create(
            tenant,
            admin_roles=admin_role or (),
            allowed_clusters=cluster or (),
            properties=pairs(property),
        )
    dump(output, made) if output.structured else record(plain(made))


@app.command("list")
@with_json_switch
def list_tenants(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """List all tenants."""
    with administration(url) as admin:
        names(admin.tenants.list(), output, "no tenants")


@app.command()
@with_json_switch
def get(tenant: Tenant, output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """Show a tenant."""
    with administration(url) as admin:
        found = admin.tenants.get(tenant)
    dump(output, found) if output.structured else record(plain(found))


@app.command()
def delete(tenant: Tenant, yes: Yes = False, url: ServiceUrl = DEFAULT_URL) -> None:
    """Delete a tenant that has no namespaces."""
    confirm(yes, f"deletes the tenant {tenant}", tenant)
    with administration(url) as admin:
        admin.tenants.delete(tenant)
