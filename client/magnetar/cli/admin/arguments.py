"""Options and helpers that the `magnetar admin` commands share."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from magnetar.cli import completion
from magnetar.cli.connected import connected
from magnetar.cli.printing import note
from magnetar.errors import InvalidArgument, ResourceExists

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin
    from magnetar.scheduled_id import ScheduledId

Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
IfNotExists = Annotated[
    bool,
    typer.Option("--if-not-exists", help="If it already exists, leave it unchanged and succeed."),
]
Subscription = Annotated[
    str,
    typer.Argument(
        metavar="SUBSCRIPTION",
        help="Name of the subscription.",
        autocompletion=completion.subscriptions,
    ),
]
Member = Annotated[
    str, typer.Option("--member", help="Member of a broadcast group. Default: all members.")
]
Namespace = Annotated[
    str,
    typer.Argument(
        metavar="NAMESPACE",
        help="Namespace, as tenant/namespace.",
        autocompletion=completion.namespaces,
    ),
]
NamespaceOption = Annotated[
    str,
    typer.Option(
        "--namespace", help="Namespace, as tenant/namespace.", autocompletion=completion.namespaces
    ),
]
TopicOption = Annotated[
    str,
    typer.Option(
        "--topic", help="Topic, including all its partitions.", autocompletion=completion.topics
    ),
]
Exchange = Annotated[str, typer.Argument(metavar="EXCHANGE", help="Name of the exchange.")]
RoutingKey = Annotated[str, typer.Argument(metavar="KEY", help="Routing key.")]
Arguments = Annotated[
    list[str] | None,
    typer.Option(
        "--argument", metavar="NAME=VALUE", help="AMQP argument, as JSON or text. Repeatable."
    ),
]
Headers = Annotated[
    list[str] | None,
    typer.Option("--header", metavar="NAME=VALUE", help="Header, as JSON or text. Repeatable."),
]


@contextmanager
def administration(url: str) -> Iterator[Admin]:
    """Create a client for one command, and yield the client's administration API."""
    with connected(url) as client:
        yield client.admin


@contextmanager
def creating(if_not_exists: bool) -> Iterator[None]:
    """End the block with a note instead of ResourceExists, if `--if-not-exists` is given."""
    try:
        yield
    except ResourceExists as error:
        if not if_not_exists:
            raise ResourceExists(f"{error}; --if-not-exists accepts that") from error
        note(f"nothing was changed: {error}")


def can_ask() -> bool:
    """Return whether a user can answer a question."""
    return sys.stdin.isatty()


def confirm(yes: bool, what: str, name: str) -> None:
    """Ask the user to confirm an action by typing the given name.

    If `yes` is true, nothing is asked. The `what` argument describes the action. Raises
    InvalidArgument if the answer is wrong or stdin is not a terminal.
    """
    if yes:
        return
    if not can_ask():
        raise InvalidArgument(f"confirmation required: this {what}; add --yes to confirm")
    typer.echo(f"This {what}.", err=True)
    if typer.prompt(f"Type {name} to confirm", default="", show_default=False, err=True) != name:
        raise InvalidArgument("not confirmed; nothing was done")


def scheduled_id(text: str) -> ScheduledId:
    """Parse a scheduled message id. Raises InvalidArgument."""
    from magnetar.scheduled_id import ScheduledId

    return ScheduledId.parse(text)
