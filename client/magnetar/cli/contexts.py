"""`magnetar context`, which saves a cluster's URL and credentials under a name."""

import os
import re
import sys
from pathlib import Path
from typing import Annotated, Any, Final, override

import typer
from typer.core import TyperCommand

from magnetar.authentication import (
    PASSWORD_VARIABLE,
    TOKEN_VARIABLE,
    USERNAME_VARIABLE,
    VARIABLES,
    AuthenticationToken,
)
from magnetar.cli import completion
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.parsing.option_sources import source_of
from magnetar.cli.printing import dump, note, table
from magnetar.cli.saved_contexts import PASSWORDS, URL_VARIABLE, SavedContexts
from magnetar.errors import InvalidArgument

app = typer.Typer(help="Save the URLs and credentials of clusters.", no_args_is_help=True)

_NAME: Final = typer.Argument(
    metavar="NAME", help="Name of the context.", autocompletion=completion.contexts
)
_TYPED: Final = f"{__name__}.typed"


def _connection_options(command: Any) -> list[Any]:
    """Return the global connection options, such as `--token-file`.

    Their values are passed to the SDK's client in environment variables.
    """
    return [
        option
        for option in command.find_root().command.params
        if option.envvar and option.name not in ("config", "context_name")
    ]


class _WithConnectionOptions(TyperCommand):
    """A command that also accepts the global connection options, such as `--token-file`.

    The values given on the command line are stored in `ctx.meta`, keyed by each option's
    environment variable.
    """

    @override
    def get_params(self, ctx: Any) -> list[Any]:
        return [*super().get_params(ctx), *_connection_options(ctx)]

    @override
    def invoke(self, ctx: Any) -> Any:
        typed = ctx.meta[_TYPED] = {}
        for option in _connection_options(ctx):
            for level in (ctx.find_root(), ctx):
                if source_of(level, option.name) == "COMMANDLINE":
                    value = level.params[option.name]
                    typed[option.envvar] = _file(value) if option.metavar == "FILE" else value
            del ctx.params[option.name]
        return super().invoke(ctx)


def _file(text: str) -> str:
    """Return the absolute path of an existing file, so that a context works from any folder."""
    path = Path(os.path.expanduser(text)).absolute()
    if not os.path.isfile(path):
        raise InvalidArgument(f"there is no file {path}")
    return str(path)


def _secret(what: str) -> str:
    if sys.stdin.isatty():
        return str(typer.prompt(what.capitalize(), hide_input=True, err=True))
    try:
        text = sys.stdin.buffer.read().decode("utf-8-sig").rstrip("\r\n")
    except UnicodeDecodeError:
        text = ""
    if not text or "\0" in text:
        raise InvalidArgument(f"expected the {what} on stdin, in UTF-8")
    return text


@app.command(cls=_WithConnectionOptions)
def add(
    context: typer.Context,
    name: Annotated[str, _NAME],
    url: Annotated[str, typer.Option(help="Service URL: magnetar://host:port[,host:port…].")],
    token_stdin: Annotated[
        bool,
        typer.Option("--token-stdin", help="Read a token from stdin or a prompt, and save it."),
    ] = False,
    password_stdin: Annotated[
        bool,
        typer.Option(
            "--password-stdin", help="Read a password from stdin or a prompt, and save it."
        ),
    ] = False,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace an existing context with this name.")
    ] = False,
) -> None:
    """Save a context.

    Only options given on the command line are saved. For a file, only its path is saved.

    \b
    magnetar context add prod --url magnetar+tls://broker:6651 --token-file ops.jwt
    """
    from magnetar.links.service_url import ServiceUrl

    if not re.fullmatch(r"\w[\w.@-]*", name):
        raise InvalidArgument(f"invalid context name {name!r}; use letters, digits and _.@-")
    ServiceUrl.parse(url)
    variables = {URL_VARIABLE: url.strip(), **context.meta[_TYPED]}
    if token_stdin:
        variables[TOKEN_VARIABLE] = AuthenticationToken(_secret("token")).token()
    if password_stdin:
        variables[PASSWORD_VARIABLE] = _secret("password")
    if len(variables.keys() & VARIABLES) > 1:
        raise InvalidArgument(
            "conflicting credentials: give only one of a token, --oauth2-file and --username"
        )
    if len(variables.keys() & PASSWORDS) > (USERNAME_VARIABLE in variables):
        raise InvalidArgument(
            "invalid password options: give at most one password, and only together with --username"
        )
    saved = SavedContexts.read()
    if name in saved.contexts and not replace:
        raise InvalidArgument(f"the context {name!r} already exists; add --replace to replace it")
    saved.contexts[name] = variables
    saved.write()
    if saved.current != name:
        typer.echo(f"saved; `magnetar context use {name}` makes it the current one", err=True)
    else:
        note(f"replaced the current context {name}")


@app.command()
def use(
    name: Annotated[str, _NAME] = "",
    none: Annotated[bool, typer.Option("--none", help="Use no context.")] = False,
) -> None:
    """Choose the context that commands use when no URL is given."""
    if bool(name) == none:
        raise InvalidArgument("give the name of a context, or --none")
    saved = SavedContexts.read()
    if name:
        saved.named(name)
    saved.current = name
    saved.write()
    note(f"the current context is {name}" if name else "there is no current context now")
    _warn_of_overrides()


def _warn_of_overrides() -> None:
    for variable in filter(os.environ.get, (URL_VARIABLE, "MAGNETAR_CONTEXT", *VARIABLES)):
        typer.echo(f"{variable} is set, and overrides the current context", err=True)


@app.command("list")
@with_json_switch
def list_contexts(context: typer.Context, output: OutputFormat = Format.TABLE) -> None:
    """List the contexts, without their secrets."""
    saved = SavedContexts.read()
    public = {option.envvar for option in _connection_options(context)}  # no option takes a secret
    rows = [
        {
            "name": name,
            "current": name == saved.current,
            "url": variables[URL_VARIABLE],
            "options": {
                key.removeprefix("MAGNETAR_").lower(): value if key in public else "(hidden)"
                for key, value in sorted(variables.items())
                if key != URL_VARIABLE
            },
        }
        for name, variables in sorted(saved.contexts.items())
    ]
    dump(output, rows) if output.structured else table(rows, "no contexts")
    if saved.current:
        _warn_of_overrides()


@app.command()
def remove(name: Annotated[str, _NAME]) -> None:
    """Remove a context and its secrets."""
    saved = SavedContexts.read()
    saved.named(name)
    del saved.contexts[name]
    if saved.current == name:
        saved.current = ""
    saved.write()
    note(f"removed context {name}")
