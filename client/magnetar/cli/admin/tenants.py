"""`magnetar admin tenants`."""

from typing import Annotated

import typer

from magnetar.admin.policy_text import parse_policy_value, policy_changes
from magnetar.cli import completion
from magnetar.cli.admin.arguments import IfNotExists, Yes, administration, confirm, creating
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, Properties, ServiceUrl, pairs
from magnetar.cli.printing import dump, names, plain, record, report_change, table
from magnetar.errors import InvalidArgument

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
    if_not_exists: IfNotExists = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Create a tenant.

    \b
    magnetar admin tenants create shop --admin-role shop-operators
    """
    with administration(url) as admin:
        made = None
        with creating(if_not_exists):
            made = admin.tenants.create(
                tenant,
                admin_roles=admin_role or (),
                allowed_clusters=cluster or (),
                properties=pairs(property),
            )
        made = made or admin.tenants.get(tenant)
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


@app.command("set-clusters")
@with_json_switch
def set_clusters(
    tenant: Tenant,
    clusters: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[CLUSTER...]", help="Cluster that the tenant may use. Default: all."
        ),
    ] = None,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Replace the clusters that a tenant may use.

    A cluster cannot be removed while the tenant replicates to it.

    \b
    magnetar admin tenants set-clusters shop east west
    magnetar admin tenants set-clusters shop
    """
    with administration(url) as admin:
        allowed = admin.tenants.set_allowed_clusters(tenant, clusters or ()).allowed_clusters
    report_change(
        output,
        f"tenant {tenant} may use {', '.join(allowed) or 'all clusters'}",
        tenant=tenant,
        allowed_clusters=allowed,
    )


@app.command()
@with_json_switch
def delete(
    tenant: Tenant,
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Delete a tenant that has no namespaces, and its users."""
    confirm(
        yes,
        f"deletes the tenant {tenant} and all its users if it has no namespaces, which discards no"
        " messages",
        tenant,
    )
    with administration(url) as admin:
        admin.tenants.delete(tenant)
    report_change(output, f"deleted tenant {tenant}", tenant=tenant)


@app.command()
@with_json_switch
def limits(
    tenant: Tenant, output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL
) -> None:
    """Show a tenant's limits, and how much of them it uses."""
    with administration(url) as admin:
        found, usage = plain(admin.tenants.get_limits(tenant)), plain(admin.tenants.usage(tenant))
    if output.structured:
        dump(output, {"limits": found, "usage": usage})
        return
    used = {name: amount for name, amount in usage.items() if amount is not None}
    if usage["lacks_topics"]:
        used["storage_bytes"] = f"at least {used['storage_bytes']}"
    rows = (
        {"limit": name, "value": value or "none", "used": used.get(name.removeprefix("max_"), "")}
        for name, value in found.items()
    )
    table(rows, "no limits")


@app.command("set-limits")
@with_json_switch
def set_limits(
    tenant: Tenant,
    changes: Annotated[
        list[str],
        typer.Argument(
            metavar="NAME=VALUE...", help="Limit to set; 0 or an empty value removes it."
        ),
    ],
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Limit a whole tenant's rates, storage and counts.

    `magnetar admin tenants limits` lists the names.

    \b
    magnetar admin tenants set-limits shop publish_rate_messages=5000 max_topics=200
    magnetar admin tenants set-limits shop max_storage_bytes=50GB
    """
    wanted: dict[str, int | None] = {}
    for name, given in policy_changes(changes).items():
        value = None if given is None else parse_policy_value(name, given)
        if isinstance(value, str):
            raise InvalidArgument(f"invalid {name} {value!r}; use a whole number, without a unit")
        wanted[name] = value
    with administration(url) as admin:
        found = admin.tenants.set_limits(tenant, wanted)
    rows = ({"limit": name, "value": value or "none"} for name, value in plain(found).items())
    dump(output, found) if output.structured else table(rows, "no limits")
