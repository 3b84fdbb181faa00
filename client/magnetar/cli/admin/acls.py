"""`magnetar admin acls`."""

from collections.abc import Sequence
from typing import Annotated

import typer

from magnetar.admin.acl_values import Acl, AclFilter
from magnetar.admin.optional_names import LEFT_OUT
from magnetar.cli.admin.arguments import Namespace, administration
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import dump, plain, report_result, table

app = typer.Typer(help="Create, list and delete ACLs.", no_args_is_help=True, rich_markup_mode=None)
Principal = Annotated[str, typer.Option(help="Only this principal, such as User:billing.")]
Operation = Annotated[str, typer.Option(help="Only this operation, such as read.")]
ResourceType = Annotated[str, typer.Option(help="Only topic, group, transactional_id or cluster.")]
Name = Annotated[str, typer.Option(help="Only this resource name.")]
PatternType = Annotated[
    str, typer.Option(help="Only literal or prefixed. With match, all that apply to --name.")
]
Permission = Annotated[str, typer.Option(help="Only allow or deny.")]
Host = Annotated[str, typer.Option(help="Only this host.")]


@app.command()
@with_json_switch
def create(
    namespace: Namespace,
    principal: Annotated[
        str,
        typer.Argument(metavar="PRINCIPAL", help="User:NAME for a role or group, or User:*."),
    ],
    operations: Annotated[
        str,
        typer.Argument(
            metavar="OPERATIONS",
            help="Comma-separated operations: all, read, write, create, delete, alter, describe,"
            " describe_configs and alter_configs.",
        ),
    ],
    resource_type: Annotated[
        str, typer.Argument(metavar="TYPE", help="One of topic, group, transactional_id, cluster.")
    ],
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="Name within the namespace, or * for all.")
    ],
    prefixed: Annotated[
        bool, typer.Option("--prefixed", help="Match every name that starts with NAME.")
    ] = False,
    deny: Annotated[bool, typer.Option("--deny", help="Deny instead of allowing.")] = False,
    host: Annotated[str, typer.Option(help="IP address of the clients, or * for all.")] = "*",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Allow or deny operations on a topic, group or transactional id.

    \b
    magnetar admin acls create shop/orders User:billing read group billing- --prefixed
    """
    rest = "prefixed" if prefixed else "literal", "deny" if deny else "allow", host
    acls = [Acl(principal, x.strip(), resource_type, name, *rest) for x in operations.split(",")]
    with administration(url) as admin:
        admin.acls.create(namespace, acls)
    report_result(output, f"created ACLs: {len(acls)}", namespace=namespace, acls=acls)


@app.command("list")
@with_json_switch
def list_acls(
    namespace: Namespace,
    principal: Principal = "",
    operation: Operation = "",
    resource_type: ResourceType = "",
    name: Name = "",
    pattern_type: PatternType = "",
    permission: Permission = "",
    host: Host = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List the ACLs of a namespace."""
    wanted = AclFilter(
        principal=principal,
        operation=operation,
        resource_type=resource_type,
        name=name,
        pattern_type=pattern_type,
        permission=permission,
        host=host,
    )
    with administration(url) as admin:
        _print(admin.acls.list(namespace, wanted), output)


@app.command()
@with_json_switch
def delete(
    namespace: Namespace,
    principal: Principal = "",
    operation: Operation = "",
    resource_type: ResourceType = "",
    name: Name = "",
    pattern_type: PatternType = "",
    permission: Permission = "",
    host: Host = "",
    everything: Annotated[
        bool, typer.Option("--all", help="Without a filter, delete all ACLs of the namespace.")
    ] = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Delete the ACLs that match all given options, and print them."""
    wanted = AclFilter(
        principal=principal or LEFT_OUT,
        operation=operation or LEFT_OUT,
        resource_type=resource_type or LEFT_OUT,
        name=name or LEFT_OUT,
        pattern_type=pattern_type or LEFT_OUT,
        permission=permission or LEFT_OUT,
        host=host or LEFT_OUT,
    )
    if wanted in (AclFilter(), AclFilter(pattern_type="match")) and not everything:
        raise typer.BadParameter("no filter is given; add one, such as --principal, or add --all")
    with administration(url) as admin:
        _print(admin.acls.delete(namespace, wanted), output)


def _print(found: Sequence[Acl], output: Format) -> None:
    if output.structured:
        dump(output, plain(found))
    else:
        table(plain(found), "no ACLs")
