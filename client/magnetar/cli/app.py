"""The command tree, the global options, and error reporting."""

import logging
import os
import re
import sys
from pathlib import Path
from typing import Annotated, Any, ClassVar, Final, override

import typer

from magnetar import __version__, errors
from magnetar.abridge import abridged
from magnetar.cli import completion, contexts, credentials
from magnetar.cli.admin import group as admin
from magnetar.cli.command_table import CommandTable
from magnetar.cli.from_kafka import commands as from_kafka
from magnetar.cli.help_pages import TaskGroup, prepare_help
from magnetar.cli.messaging import (
    consume,
    dlq,
    exchanges,
    perf,
    produce,
    pull,
    read,
    request,
    search,
    trace,
    worker,
)
from magnetar.cli.operating import doctor, token
from magnetar.cli.options import DEFAULT_URL
from magnetar.cli.parsing.bash_words import whole_words
from magnetar.cli.parsing.empty_names import refuse_empty_names
from magnetar.cli.parsing.option_order import reordered
from magnetar.cli.parsing.settings_file import use_file
from magnetar.cli.parsing.words import canonical_spelling
from magnetar.cli.resources import commands as resources
from magnetar.cli.terminal import guarded_output
from magnetar.cli.usage_hints import UsageError, add_hint
from magnetar.errors import ConnectionFailed, MagnetarError, NotSupported
from magnetar.links.trust import TRUST_VARIABLE

UNREACHABLE_HINT: Final = (
    "; is it running there, and is the address right? `magnetar standalone --data DIR` starts a"
    " server, and --url, MAGNETAR_SERVICE_URL or --metadata selects another address"
)
EPILOG: Final = f"""\
--url selects the cluster, and is {DEFAULT_URL} by default. It and the other connection options may
come before or after the command.

Each option can also be set in the variable MAGNETAR_<COMMAND>_<OPTION>, such as
MAGNETAR_BROKER_PORT or MAGNETAR_TOKEN_FILE, unless its help names another variable.

\b
Each broker also serves these pages on its --http-port:
  http://localhost:8080/console   the web console
  http://localhost:8080/docs      the REST API, whose calls are in /admin/v2
"""
_KUBERNETES_VARIABLE: Final = re.compile(
    r"MAGNETAR_(\w+_)?(SERVICE_(HOST|PORT)|PORT_\d+_(TCP|UDP|SCTP))"
)


class Commands(TaskGroup):
    """The root command group.

    If the user forgets `admin` before a command, the error message suggests the full command.
    """

    tasks: ClassVar = {
        "Try it on this machine": ("standalone", "local"),
        "Send and receive": ("produce", "consume", "pull", "request", "worker", "exchanges"),
        "Look at messages": ("read", "search", "trace", "dlq"),
        "Administer": ("admin", "export", "apply", "context", "from-kafka"),
        "Check and measure": ("doctor", "perf", "fsck", "ledger", "bookie scan"),
        "Run servers": ("broker", "bookie", "metadata", "cluster", "config"),
        "Create credentials": ("token", "users"),
        "Back up and restore": ("backup", "restore", "metadata export", "metadata import"),
    }

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.commands = CommandTable(self.commands)

    @override
    def main(self, *args: Any, **options: Any) -> Any:
        """Run the command, with Typer's expansion of `*`, `~` and `$` on Windows turned off."""
        return super().main(*args, **{**options, "windows_expand_args": False})

    @override
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the global options, wherever they are."""
        line = reordered(ctx, args)
        prepare_help(line.commands)
        refuse_empty_names(line.commands)
        return super().parse_args(ctx, line.words)

    @override
    def invoke(self, ctx: Any) -> Any:
        """Run the command, adding hints to usage errors and abridging oversized values in them."""
        try:
            return super().invoke(ctx)
        except UsageError as error:
            if isinstance(error, typer.BadParameter):
                error.message = abridged(error.message)
            add_hint(error)
            raise

    @override
    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Find the subcommand, whose name may have two words, such as `bookie scan`."""
        if (joined := " ".join(map(canonical_spelling, args[:2]))) in self.commands:
            args = [joined, *args[2:]]
        name = canonical_spelling(args[0])
        if ctx.resilient_parsing:  # completion does not run the `settings` callback
            try:
                ctx.invoke(self.callback, **ctx.params)
            except MagnetarError, typer.BadParameter:
                sys.exit(1)
        elif name not in self.commands and self.commands["admin"].get_command(ctx, name):  # type: ignore[attr-defined]
            ctx.fail(f"No such command {args[0]!r}. Did you mean 'admin {name}'?")
        return super().resolve_command(ctx, args)


app = typer.Typer(
    name="magnetar",
    cls=Commands,
    help="Publish, consume and run a Magnetar cluster.",
    epilog=EPILOG,
    no_args_is_help=True,
    context_settings={
        "auto_envvar_prefix": "MAGNETAR",
        "help_option_names": ["-h", "--help"],
        "token_normalize_func": canonical_spelling,
    },
    pretty_exceptions_enable=False,
    rich_markup_mode=None,  # saves the time that Rich adds to --help
)


def _print_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"magnetar {__version__}")
        raise typer.Exit


@app.callback()
def settings(
    context: typer.Context,
    config: Annotated[
        Path | None,
        typer.Option(
            envvar="MAGNETAR_CONFIG", help="TOML file with a table of options for each command."
        ),
    ] = None,
    context_name: Annotated[
        str,
        typer.Option(
            "--context",
            metavar="NAME",
            envvar="MAGNETAR_CONTEXT",
            autocompletion=completion.contexts,
            help="Saved context to use instead of the current one.",
        ),
    ] = "",
    tls_trust_certs: Annotated[
        str,
        typer.Option(
            metavar="FILE",
            envvar=TRUST_VARIABLE,
            help="Certificate authorities for magnetar+tls:// URLs instead of the system's.",
        ),
    ] = "",
    token_file: credentials.TokenFile = "",
    oauth2_file: credentials.Oauth2File = "",
    username: credentials.Username = "",
    password_file: credentials.PasswordFile = "",
    tls_certificate: credentials.Certificate = "",
    tls_key: credentials.Key = "",
    _version: Annotated[
        bool,
        typer.Option(
            "--version",
            callback=_print_version,
            is_eager=True,
            show_envvar=False,
            help="Print the version.",
        ),
    ] = False,
) -> None:
    """Apply the global options.

    The command line overrides the environment variable MAGNETAR_<COMMAND>_<OPTION>, which overrides
    the --config file.
    """
    if tls_trust_certs:
        os.environ[TRUST_VARIABLE] = tls_trust_certs
    credentials.export(context)
    use_file(context, config)


app.command("produce", context_settings={"allow_extra_args": True})(produce.produce)
app.command("consume")(consume.consume)
app.command("read")(read.read)
app.command("search")(search.search)
app.command("trace")(trace.trace)
app.command("pull")(pull.pull)
app.command("request")(request.request)
app.command("worker")(worker.worker)
app.add_typer(dlq.app, name="dlq")
app.add_typer(exchanges.app, name="exchanges")
app.add_typer(perf.app, name="perf")
app.command("export")(resources.export)
app.command("apply")(resources.apply)
app.command("doctor")(doctor.doctor)
app.add_typer(admin.app, name="admin")
app.add_typer(contexts.app, name="context")
app.add_typer(from_kafka.app, name="from-kafka")
app.add_typer(token.app, name="token")


def _log_retries() -> None:
    """Log retries to stderr, so that the user sees what a command is waiting for.

    Server commands later replace this logging configuration with their own.
    """
    logging.getLogger("magnetar.links.attempts").setLevel(logging.INFO)
    if logging.lastResort is not None:
        logging.lastResort.setLevel(logging.INFO)
        logging.lastResort.setFormatter(logging.Formatter("magnetar: %(message)s"))


def _forget_service_links() -> None:
    """Remove the environment variables that Kubernetes sets for services named `magnetar-*`.

    A variable such as MAGNETAR_BROKER_PORT=tcp://… holds a service's address, but it would be
    mistaken for the `--port` option of `magnetar broker`.
    """
    for name, value in list(os.environ.items()):
        if _KUBERNETES_VARIABLE.match(name) or (
            name.startswith("MAGNETAR_") and name.endswith("_PORT") and value.startswith("tcp://")
        ):
            del os.environ[name]


def _error_text(error: MagnetarError) -> str:
    """Format an error as its public class name and its message.

    If no server could be reached, a hint is appended.
    """
    from magnetar.links.failure_texts import REMEDY

    name = next(one.__name__ for one in type(error).__mro__ if one.__module__ == errors.__name__)
    reached = (
        error.from_broker
        or not isinstance(error, ConnectionFailed)
        or isinstance(error, NotSupported)
    )
    if reached:
        return f"{name}: {error}"
    return f"{name}: {str(error).removesuffix(REMEDY)}{UNREACHABLE_HINT}"


def _run() -> None:
    try:
        with whole_words():
            app()
    except MagnetarError as error:
        typer.echo(f"magnetar: {_error_text(error)}", err=True)
        sys.exit(1)


def main() -> None:
    """Run the command line. An error prints one line on stderr, and the exit status is 1."""
    _log_retries()
    _forget_service_links()
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")  # or gRPC logs every failed handshake
    try:
        with guarded_output():
            _run()
    except BrokenPipeError:
        sys.stderr.close()
        sys.exit(1)
