"""`magnetar admin permissions`."""

from collections.abc import Iterable
from typing import Annotated

import typer

from magnetar.admin.acl_values import PatternPermission
from magnetar.admin.sync import Admin
from magnetar.admin.values import Permission
from magnetar.cli import completion
from magnetar.cli.admin.arguments import NamespaceOption, TopicOption, administration
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import dump, plain, report_change, report_result, table
from magnetar.errors import InvalidArgument, NotSupported
from magnetar.mqtt_filters import filter_grant_topic, is_grant_on, split_grant_topic
from magnetar.topic import TopicName

app = typer.Typer(
    help="Grant, revoke and list permissions.",
    no_args_is_help=True,
    rich_markup_mode=None,
)
Role = Annotated[
    str, typer.Argument(metavar="ROLE", help="Role, such as the subject of a token or a user name.")
]
TenantOption = Annotated[
    str, typer.Option("--tenant", help="Name of a tenant.", autocompletion=completion.tenants)
]
MqttFilter = Annotated[
    str,
    typer.Option(
        metavar="FILTER",
        help="With --topic: only MQTT clients, and only this topic filter, in which {role} and"
        " {client} stand for the role and the client id.",
    ),
]


@app.command()
@with_json_switch
def grant(
    role: Role,
    actions: Annotated[
        str,
        typer.Argument(
            metavar="ACTIONS",
            help="Comma-separated actions: produce and consume, or admin for a tenant.",
        ),
    ],
    tenant: TenantOption = "",
    namespace: NamespaceOption = "",
    topic: TopicOption = "",
    subscription_prefix: Annotated[
        str, typer.Option(help="Allow consuming only through subscriptions with this name prefix.")
    ] = "",
    mqtt_filter: MqttFilter = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Replace a role's permissions on one resource.

    Give one of --tenant, --namespace and --topic. If the role loses any of its earlier permissions,
    they are listed on stderr.

    \b
    magnetar admin permissions grant billing produce,consume --namespace shop/orders
    """
    topic = _with_filter(topic, mqtt_filter)
    with administration(url) as admin:
        listed = _listing(tenant, namespace, topic)
        before = admin.permissions.list(**listed) if listed else ()
        found = admin.permissions.grant(
            role,
            actions.split(","),
            tenant=tenant,
            namespace=namespace,
            topic=topic,
            subscription_prefix=subscription_prefix or None,
        )
    _print(found, output)
    after = _grant_of(found, role, topic)
    for earlier in _removed(before, found, role):
        if after and (lost := _lost_permissions(earlier, after)):
            typer.echo(
                f"this replaced the earlier grant: role {earlier.role!r} lost {lost}", err=True
            )
    _note_other_names(found, role, topic)


@app.command()
@with_json_switch
def revoke(
    role: Role,
    tenant: TenantOption = "",
    namespace: NamespaceOption = "",
    topic: TopicOption = "",
    mqtt_filter: MqttFilter = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Remove a role's permissions on one resource.

    Give one of --tenant, --namespace and --topic. Clients that depend on the grant are disconnected
    within 2 s.
    """
    topic = _with_filter(topic, mqtt_filter)
    with administration(url) as admin:
        listed = _listing(tenant, namespace, topic)
        before = admin.permissions.list(**listed) if listed else ()
        found = admin.permissions.revoke(role, tenant=tenant, namespace=namespace, topic=topic)
        patterns = _patterns_in(admin, listed.get("namespace", ""))
    _print(found, output)
    if any(_is_namesake(held.role, role) for held in patterns):
        typer.echo(f"role {role!r} keeps its patterns; see delete-patterns", err=True)
    removed = _removed(before, found, role)
    for name in sorted({earlier.role for earlier in removed} - {role}):
        typer.echo(f"this removed the grant of {name!r}, another name of {role!r}", err=True)
    _note_other_names(found, role, topic)
    if not removed:
        typer.echo(f"role {role!r} had no grant on that resource, so nothing changed", err=True)
    if topic and _grant_of(found, role, ""):
        typer.echo(f"role {role!r} keeps its grant on the whole namespace", err=True)
    full_name = topic and TopicName.parse(topic).base.full
    if topic and any(one.role == role and is_grant_on(one.topic, full_name) for one in found):
        typer.echo(f"role {role!r} keeps its grants on MQTT filters; see --mqtt-filter", err=True)


@app.command("list")
@with_json_switch
def list_permissions(
    tenant: TenantOption = "",
    namespace: NamespaceOption = "",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List the permissions of a tenant or a namespace."""
    with administration(url) as admin:
        _print(admin.permissions.list(tenant=tenant, namespace=namespace), output)
        if patterns := _patterns_in(admin, namespace):
            typer.echo(f"roles with patterns: {len(patterns):,}; see list-patterns", err=True)


@app.command()
@with_json_switch
def set_patterns(
    role: Role,
    configure: Annotated[
        str, typer.Argument(metavar="CONFIGURE", help="What the role may declare and delete.")
    ],
    write: Annotated[
        str, typer.Argument(metavar="WRITE", help="What it may publish to, and bind to.")
    ],
    read: Annotated[
        str, typer.Argument(metavar="READ", help="What it may consume, purge and bind from.")
    ],
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Replace a role's patterns for queues and exchanges. RabbitMQ calls them permissions.

    Each is a regular expression. An empty one matches nothing.

    \b
    magnetar admin permissions set-patterns billing '^bills' '^amq.default$' '^bills'
    """
    with administration(url) as admin:
        admin.permissions.set_patterns(namespace, PatternPermission(role, configure, write, read))
    report_result(
        output, f"set the patterns of role {role!r} in {namespace}", namespace=namespace, role=role
    )


@app.command()
@with_json_switch
def list_patterns(
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List a namespace's patterns for queues and exchanges."""
    with administration(url) as admin:
        rows = plain(admin.permissions.list_patterns(namespace))
    if output.structured:
        dump(output, rows)
    else:
        table(rows, "no patterns")


@app.command()
@with_json_switch
def delete_patterns(
    role: Role,
    namespace: NamespaceOption = "public/default",
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Remove a role's patterns. Consumers that depend on them end within 2 s."""
    with administration(url) as admin:
        existed = admin.permissions.delete_patterns(namespace, role)
    if existed:
        report_result(
            output,
            f"deleted the patterns of role {role!r} in {namespace}",
            namespace=namespace,
            role=role,
            existed=existed,
        )
    else:
        text = f"role {role!r} had no patterns in {namespace}, so nothing changed"
        report_change(output, text, namespace=namespace, role=role, existed=existed)


def _patterns_in(admin: Admin, namespace: str) -> tuple[PatternPermission, ...]:
    try:
        return admin.permissions.list_patterns(namespace) if namespace else ()
    except NotSupported:  # the broker's release has none
        return ()


def _with_filter(topic: str, mqtt_filter: str) -> str:
    if mqtt_filter and not topic:
        raise typer.BadParameter(
            "give --topic too, such as --topic mqtt", param_hint="--mqtt-filter"
        )
    try:
        return filter_grant_topic(mqtt_filter, topic) if mqtt_filter else topic
    except InvalidArgument as error:
        raise typer.BadParameter(str(error), param_hint="--mqtt-filter") from None


def _listing(tenant: str, namespace: str, topic: str) -> dict[str, str]:
    """Return the keyword arguments for `permissions.list` that show the grants on one resource.

    A topic's grants are listed with those of its namespace, so for a topic the arguments name the
    namespace. Returns an empty dict unless exactly one resource is given.
    """
    if sum(map(bool, (tenant, namespace, topic))) != 1:
        return {}
    if topic:
        name = TopicName.parse(topic)
        namespace = f"{name.tenant}/{name.namespace}"
    return {"tenant": tenant, "namespace": namespace}


def _grant_of(found: Iterable[Permission], role: str, topic: str) -> Permission | None:
    topic = topic and TopicName.parse(topic).base.full
    return next((one for one in found if (one.role, one.topic) == (role, topic)), None)


def _is_namesake(role: str, other: str) -> bool:
    return role.rpartition("/")[2] == other.rpartition("/")[2]


def _removed(
    before: Iterable[Permission], after: Iterable[Permission], role: str
) -> list[Permission]:
    kept = {*after}
    return [held for held in before if held not in kept and _is_namesake(held.role, role)]


def _note_other_names(found: Iterable[Permission], role: str, topic: str) -> None:
    for held in found:
        if (
            held.role != role
            and _is_namesake(held.role, role)
            and _grant_of([held], held.role, topic)
        ):
            typer.echo(f"role {held.role!r} keeps its own grant on that resource", err=True)


def _lost_permissions(before: Permission, after: Permission) -> str:
    lost = [action for action in before.actions if action not in after.actions]
    if "consume" in {*before.actions} & {*after.actions} and not (
        before.subscription_prefix.startswith(after.subscription_prefix)
    ):
        lost.append(f"the subscriptions that do not begin with {after.subscription_prefix!r}")
    return " and ".join(lost)


def _print(found: object, output: Format) -> None:
    rows = plain(found)
    if output.structured:
        dump(output, rows)
    else:
        has_filters = any(split_grant_topic(row["topic"])[1] for row in rows)
        for row in rows if has_filters else ():
            row["topic"], row["mqtt_filter"] = split_grant_topic(row["topic"])
        table(
            [{**row, "actions": ",".join(row["actions"])} for row in rows],
            "no permissions",
        )
