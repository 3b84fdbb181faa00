"""`magnetar cluster upgrade`, built on `server.upgrade`."""

from typing import Annotated, Any

import typer

from magnetar import __version__
from magnetar.cli.parsing.units import in_unit
from magnetar.cli.printing import counted
from magnetar.cli.server_packages import require_libraries


def _switch(name: str, text: str) -> Any:
    return typer.Option(name, allow_from_autoenv=False, help=text)


def upgrade(
    check: Annotated[bool, _switch("--check", "Only check that the servers would start.")] = False,
    undo: Annotated[bool, _switch("--undo", "Go back to the release before this one.")] = False,
    force: Annotated[
        bool, _switch("--force", "Also restart servers that the cluster cannot spare.")
    ] = False,
    timeout_s: Annotated[
        float,
        typer.Option(
            parser=in_unit("timeout_s", 0.5, whole=False),
            metavar="SPAN",
            help="How long to wait before each restart, and after it.",
        ),
    ] = 1800.0,
) -> None:
    """Restart this host's brokers and bookies with this release.

    Run it as root, from the virtual environment of the new release. It first checks that all
    systemd units would start, and restarts each when the cluster can spare it. A repeated run
    continues.
    """
    require_libraries()
    from server.upgrade.host import Upgrade, check_host

    servers = check_host()
    typer.echo(f"{counted(len(servers), 'server')} would start with {__version__}")
    if not check:
        Upgrade(typer.echo, timeout_s, undo=undo, force=force).run(servers)
