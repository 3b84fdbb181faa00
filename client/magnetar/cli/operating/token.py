"""`magnetar token`: keys and tokens, made without a cluster."""

from __future__ import annotations

import os
import secrets
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from magnetar.authentication import AuthenticationToken, from_environment
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.printing import dump, record
from magnetar.cli.server_packages import require_libraries
from magnetar.errors import InvalidArgument
from magnetar.identity import token_id
from magnetar.quantity import span_ms

SECRET_MODE: Final = 0o600

KeyFile = Annotated[
    str,
    typer.Option("--key", metavar="FILE", help="The key; env:NAME reads it from that variable."),
]
Algorithm = Annotated[
    str, typer.Option(help="HS256 for a secret; RS256, ES256 or EdDSA for a pair; and their kin.")
]

app = typer.Typer(
    help="Make keys, and tokens that say who a client is.",
    no_args_is_help=True,
    rich_markup_mode=None,
)


@app.command("create-key")
def create_key(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A new file for the key.")],
    algorithm: Algorithm = "HS256",
) -> None:
    """Make a key that signs tokens. Keep it secret.

    A secret is for brokers too. Of a pair they get the public key only, in FILE.pub.

    \b
    magnetar token create-key cluster.key
    """
    require_libraries("cryptography", "pyjwt")
    from magnetar.cli.operating.new_key import new_key

    private, public = new_key(algorithm)
    _write(file, private, SECRET_MODE)
    typer.echo(f"{file} signs tokens{'' if public else ' and checks them'}", err=True)
    if public:
        checks = file.with_name(f"{file.name}.pub")
        _write(checks, public, 0o644)
        typer.echo(f"{checks} checks them, at brokers", err=True)


@app.command()
def create(
    role: Annotated[str, typer.Argument(metavar="ROLE", help="Whom the token is for.")],
    key: KeyFile,
    algorithm: Annotated[str, typer.Option(help="If the key is for several.")] = "",
    expires_in: Annotated[
        str, typer.Option(metavar="SPAN", help="Such as 12h or 30d; else it never ends.")
    ] = "",
    audience: Annotated[str, typer.Option(help="The cluster it is for, if that asks.")] = "",
    issuer: Annotated[str, typer.Option(help="Who made it, if the cluster asks.")] = "",
) -> None:
    """Print a token for a role.

    \b
    magnetar token create billing --key cluster.key --expires-in 30d > billing.token
    """
    require_libraries("cryptography", "pyjwt")
    from magnetar.tokens import Key

    if not role.strip():
        raise InvalidArgument("a token is for a role, whose name is not empty")
    now_s = int(time.time())
    claims: dict[str, Any] = {"sub": role, "iat": now_s, "jti": secrets.token_urlsafe(12)}
    if expires_in:
        claims["exp"] = now_s + max(span_ms(expires_in) // 1000, 1)
    if audience:
        claims["aud"] = audience
    if issuer:
        claims["iss"] = issuer
    typer.echo(Key.read(key, algorithm).sign(claims))


@app.command()
@with_json_switch
def show(
    file: Annotated[
        str,
        typer.Argument(
            metavar="[FILE]",
            help="Has the token; - is standard input. Else the one that commands"
            " use: --token-file or MAGNETAR_TOKEN.",
        ),
    ] = "",
    output: OutputFormat = Format.TABLE,
) -> None:
    """Show what a token says, unchecked, and not the token."""
    require_libraries("cryptography", "pyjwt")
    import jwt

    try:
        token = token_in(file)
        header, claims = (
            jwt.get_unverified_header(token),
            jwt.decode(token, options={"verify_signature": False}),
        )
    except jwt.InvalidTokenError:
        raise InvalidArgument(
            "this is no JSON Web Token; `magnetar token create` makes one"
        ) from None
    if output.structured:
        dump(output, {"algorithm": header.get("alg"), **claims, "id": token_id(token)})
        return
    times = {"iat": "made", "nbf": "valid from", "exp": "expires"}
    names = {"sub": "role", "aud": "audience", "iss": "issuer"}
    shown = {names.get(name, name): value for name, value in claims.items() if name not in times}
    shown |= {times[name]: _time(claims[name]) for name in times if name in claims}
    record({**shown, "algorithm": header.get("alg"), "id": token_id(token)})


def token_in(file: str) -> str:
    """`-` is standard input; without a file it is the token that commands use."""
    if file == "-":
        return AuthenticationToken(sys.stdin.read()).token()
    found = AuthenticationToken(Path(file)) if file else from_environment()
    if not isinstance(found, AuthenticationToken):
        raise InvalidArgument("name the file that has the token, or - for standard input")
    return found.token()


def _time(seconds: object) -> str:
    if not isinstance(seconds, int | float):
        return str(seconds)
    try:
        found = datetime.fromtimestamp(seconds, UTC)
    except (OverflowError, ValueError, OSError):
        return str(seconds)
    return f"{found:%Y-%m-%d %H:%M:%S} UTC"


def _write(path: Path, content: bytes, mode: int) -> None:
    """Never over what is there: tokens signed with the old key would end."""
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            file.write(content)
    except FileExistsError:
        raise InvalidArgument(f"{path} exists; name a new file") from None
    except OSError as error:
        raise InvalidArgument(f"cannot write {path}: {error.strerror}") from error
