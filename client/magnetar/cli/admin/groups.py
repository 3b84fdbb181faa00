"""`magnetar admin groups`."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Final

import typer

from magnetar.admin.bounds import bound_of_group, bound_of_partitions, up_to
from magnetar.cli.admin.arguments import NamespaceOption, Yes, administration, confirm
from magnetar.cli.admin.discards import (
    Count,
    confirm_discard,
    count,
    report_deletion,
)
from magnetar.cli.admin.lag_columns import bounded
from magnetar.cli.admin.paging import Limit, Offset, Search, Sort, note_on
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.parsing.times import past_ms
from magnetar.cli.printing import (
    counted,
    dump,
    line,
    record,
    table,
    when,
)
from magnetar.errors import InvalidArgument

if TYPE_CHECKING:
    from magnetar.admin.group_values import GroupDetails, GroupMember, OffsetReset

DEFAULT: Final = "public/default"
SHOWN_REBALANCES: Final = 10

app = typer.Typer(
    help="Manage Kafka's consumer groups and share groups.",
    no_args_is_help=True,
    rich_markup_mode=None,
)
Group = Annotated[str, typer.Argument(metavar="GROUP", help="Name of the group.")]


@app.command("list")
@with_json_switch
def list_groups(
    tenant: Annotated[str, typer.Option(help="Only this tenant's groups.")] = "",
    namespace: NamespaceOption = "",
    search: Search = "",
    sort: Sort = "",
    offset: Offset = 0,
    limit: Limit = 100,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """List the groups of the cluster, with their lag.

    Sort by name, type, state, members or lag.

    \b
    magnetar admin groups list --sort=-lag
    """
    from magnetar.admin.pages import PageRequest

    page = PageRequest(search, sort, offset, limit)
    with administration(url) as admin:
        found = admin.groups.list(tenant=tenant, namespace=namespace, page=page)
    if output.structured:
        dump(output, found)
        return
    rows = [
        {
            "namespace": one.namespace,
            "name": one.name,
            "type": one.type,
            "state": one.state,
            "members": one.members,
            "lag": bounded(bound_of_group(one), one.lag),
            "topics": ", ".join(one.topics),
        }
        for one in found.groups
    ]
    table(rows, "no groups")
    note_on(found.page, offset, len(rows))


@app.command()
@with_json_switch
def get(
    group: Group,
    namespace: NamespaceOption = DEFAULT,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Show a group's members, lag and recent rebalances."""
    with administration(url) as admin:
        found = admin.groups.get(group, namespace=namespace)
    dump(output, found) if output.structured else _report(found)


def _report(group: GroupDetails) -> None:
    record(
        {
            "group": group.name,
            "type": group.type,
            "state": group.state,
            "assignor": group.assignor,
            "coordinator": group.coordinator,
            "lag": bounded(bound_of_partitions(group.partitions), group.lag),
            "last_commit": when(group.committed_ms),
            "missing_topics": ", ".join(group.missing_topics),
        }
    )
    clients = {one.member_id: one.client_id or one.member_id for one in group.members}
    partitions = [
        {
            "topic": one.topic,
            "partition": one.partition,
            "offset": _known(one.offset),
            "end": _known(one.end_offset),
            "lag": one.problem
            or ("-" if one.lag is None else bounded(bound_of_partitions([one]), one.lag)),
            "committed": when(one.committed_ms),
            "read_by": ", ".join(clients[key] for key in one.member_ids) or "nobody",
        }
        for one in group.partitions
    ]
    members = [
        {
            "client_id": one.client_id,
            "address": one.address,
            "user": one.user,
            "member_id": one.member_id,
            "partitions": _assignment(one),
        }
        for one in group.members
    ]
    rebalances = [
        {"rebalanced": when(one.time_ms), "client_id": one.client_id, "reason": one.reason}
        for one in group.rebalances[:SHOWN_REBALANCES]
    ]
    tables: tuple[Sequence[Mapping[str, object]], ...] = partitions, members, rebalances
    for rows in filter(None, tables):
        typer.echo()
        table(rows, "")


def _known(number: int | None) -> int | str:
    return "-" if number is None else number


def _assignment(member: GroupMember) -> str:
    return "; ".join(
        f"{one.topic}: {', '.join(map(str, one.partitions)) or 'none'}" for one in member.assignment
    )


@app.command()
@with_json_switch
def reset(
    group: Group,
    to: Annotated[
        str,
        typer.Option(
            metavar="WHERE", help="earliest, latest, a time (2026-01-31T09:30) or an age (30m, 2h)."
        ),
    ] = "",
    to_offset: Annotated[int | None, typer.Option(help="Move to this offset.")] = None,
    shift: Annotated[int | None, typer.Option(help="Add this to each offset.")] = None,
    topic: Annotated[
        str, typer.Option(help="Only this topic of the namespace. Default: all of the group.")
    ] = "",
    partition: Annotated[int | None, typer.Option(help="Only this partition of --topic.")] = None,
    namespace: NamespaceOption = DEFAULT,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show the preview.")] = False,
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Move the offsets of a group that has no members.

    It shows each partition's old and new offset, asks, and applies exactly those.

    \b
    magnetar admin groups reset billing --to 2h --dry-run
    magnetar admin groups reset billing --topic orders --partition 3 --shift 1 --yes
    """
    if bool(to) + (to_offset is not None) + (shift is not None) != 1:
        raise InvalidArgument("give exactly one of --to, --to-offset and --shift")
    if not to:
        kind, value = ("shift", shift) if to_offset is None else ("offset", to_offset)
    elif to.lower() in ("earliest", "latest"):
        kind, value = to.lower(), None
    else:
        kind, value = "time", past_ms(to)
    with administration(url) as admin:
        preview = admin.groups.preview_reset(
            group, kind, value, namespace=namespace, topic=topic or None, partition=partition
        )
        dump(output, preview) if output.structured else _show(preview)
        if kind == "time" and value and not output.structured:
            line(f"the group reads from {when(value)} on")
        skipped, repeated = preview.skipped_messages, preview.repeated_messages
        effect = (
            f"skips {up_to(preview, skipped)}{counted(skipped, 'message')} and repeats"
            f" {up_to(preview, repeated)}{repeated}"
        )
        if not dry_run:
            confirm(yes, f"resets group {group}, which {effect}", group)
            admin.groups.reset(preview)
    if not output.structured:
        line(
            f"nothing was changed; the reset {effect}" if dry_run else f"reset: the group {effect}"
        )


def _show(preview: OffsetReset) -> None:
    rows = [
        {
            "topic": one.topic,
            "partition": one.partition,
            "old_offset": _known(one.old_offset),
            "new_offset": one.new_offset,
            "skipped": one.skipped_messages,
            "repeated": one.repeated_messages,
            "new_lag": one.lag,
        }
        for one in preview.changes
    ]
    table(rows, "")


@app.command()
@with_json_switch
def delete(
    group: Group,
    namespace: NamespaceOption = DEFAULT,
    yes: Yes = False,
    output: OutputFormat = Format.TABLE,
    url: ServiceUrl = DEFAULT_URL,
) -> None:
    """Delete a group that has no members, with its offsets."""
    with administration(url) as admin:

        def lag() -> Count:
            found = admin.groups.get(group, namespace=namespace)
            return Count(found.lag, bound_of_partitions(found.partitions).strip())

        confirm_discard(yes, f"deletes group {group} of {namespace} with its backlog", group, lag)
        discarded = count(lag)
        admin.groups.delete(group, namespace=namespace)
    report_deletion(output, f"deleted group {group}", discarded, namespace=namespace, group=group)
