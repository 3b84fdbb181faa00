"""`magnetar admin access`."""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode
from typing import Annotated

import typer

from magnetar.cli.admin.arguments import administration
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.operating.token import token_in
from magnetar.cli.options import DEFAULT_URL, ServiceUrl
from magnetar.cli.printing import dump, table, when
from magnetar.errors import InvalidArgument
from magnetar.identity import token_id

app = typer.Typer(
    help="Revoke tokens and list refused clients.", no_args_is_help=True, rich_markup_mode=None
)
File = Annotated[str, typer.Argument(metavar="[FILE]", help="File with the token, or - for stdin.")]
Id = Annotated[
    str, typer.Option("--id", help="Token id, from `magnetar token show` or the audit log.")
]


@app.command()
def revoke(file: File = "", id: Id = "", url: ServiceUrl = DEFAULT_URL) -> None:
    """Revoke a token. Its clients are disconnected within 2 s."""
    id, expires_ms = _id_and_expiry(file, id)
    with administration(url) as admin:
        admin.access.revoke_token(id, expires_ms)
    typer.echo(f"revoked token {id}")


@app.command()
def restore(file: File = "", id: Id = "", url: ServiceUrl = DEFAULT_URL) -> None:
    """Undo the revocation of a token."""
    id, _ = _id_and_expiry(file, id)
    with administration(url) as admin:
        admin.access.restore_token(id)
    typer.echo(f"token {id} is not revoked")


@app.command()
@with_json_switch
def revoked(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """List the revoked tokens."""
    with administration(url) as admin:
        found = admin.access.revoked_tokens()
    if output.structured:
        dump(output, found)
    else:
        rows = [{"id": one.token_id, "expires": when(one.expires_ms)} for one in found]
        table(rows, "no revoked tokens")


@app.command()
@with_json_switch
def refused(output: OutputFormat = Format.TABLE, url: ServiceUrl = DEFAULT_URL) -> None:
    """List refused clients.

    With --access-control log, this lists the clients that would have been refused.
    """
    with administration(url) as admin:
        found = admin.access.refusals()
    if output.structured:
        dump(output, found)
    else:
        table(
            [
                {
                    "last": when(one.last_time_ms),
                    "count": one.count,
                    "host": one.host,
                    "role": one.role or "(none)",
                    "operation": one.operation,
                    "resource": one.resource,
                    "reason": one.reason,
                }
                for one in found
            ],
            "the running brokers have refused no requests",
        )


def _id_and_expiry(file: str, id: str) -> tuple[str, int]:
    """Return the id and the expiry (ms since the epoch) of the token to revoke or restore.

    Give either a token file or a token id. The expiry is 0 if it is unknown. The token itself is
    never sent to a broker.
    """
    if bool(file) == bool(id):
        raise InvalidArgument("give either a token file or --id")
    if id:
        return id, 0
    token = token_in(file)
    # Decode the token by hand, because the JWT library is installed only on servers.
    try:
        expires_s = json.loads(urlsafe_b64decode(token.split(".")[1] + "=="))["exp"]
        return token_id(token), int(expires_s) * 1000
    except (LookupError, TypeError, ValueError):
        return token_id(token), 0
