"""`magnetar local`, built on `server.local`."""

import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from magnetar.cli.admin.arguments import Yes, confirm
from magnetar.cli.formats import Format, OutputFormat, with_json_switch
from magnetar.cli.printing import dump, record, table
from magnetar.cli.server_packages import require_libraries
from magnetar.errors import InvalidArgument, MagnetarError, NotSupported
from server.commands import local_context
from server.commands.log_tail import print_logs
from server.commands.servers import LOOPBACK, USUAL_PORTS

if TYPE_CHECKING:
    from server.local.cluster import LocalCluster
    from server.local.commands import Server
    from server.local.folder import Folder

DEFAULT_NAME: Final = "local"

app = typer.Typer(help="Run, grow and break a cluster on this machine.", no_args_is_help=True)

Name = Annotated[
    str,
    typer.Option(
        "--name", metavar="NAME", envvar="MAGNETAR_LOCAL_NAME", help="Name of the local cluster."
    ),
]
Servers = Annotated[
    list[str] | None,
    typer.Argument(metavar="[SERVER]...", help="Servers, such as broker-1. Default: all."),
]


class Store(StrEnum):
    """The metadata store of a local cluster."""

    ZOOKEEPER = "zookeeper"
    EMBEDDED = "embedded"


class Role(StrEnum):
    """The kinds of server that can be added."""

    BOOKIE = "bookie"
    BROKER = "broker"


def _port(meaning: str, usual: int) -> Any:
    return typer.Option(
        min=0,
        max=65535,
        help=f"The first broker's port for {meaning}; 0 picks a free port. Default: {usual} if it"
        f" is free and the cluster is called {DEFAULT_NAME}.",
    )


def _say(text: str) -> None:
    if text:
        typer.echo(text, err=True)


def _report(verb: str, servers: Sequence[Server]) -> None:
    names = ", ".join(server.name for server in servers)
    _say(f"{verb} {names}" if names else "none of these servers was running")


@contextmanager
def _opened(name: str) -> Iterator[Folder]:
    if sys.platform == "win32":
        raise NotSupported("servers do not run on Windows; use WSL or Docker")
    require_libraries()
    from server.local.folder import Folder
    from server.local.processes import ProcessFailed

    try:
        yield Folder(name)
    except BrokenPipeError:
        raise
    except ProcessFailed as error:
        raise MagnetarError(str(error)) from error
    except OSError as error:
        if isinstance(error, MagnetarError):
            raise
        raise InvalidArgument(
            f"cannot use the cluster {name}: {error}; XDG_DATA_HOME selects another folder"
        ) from error


@contextmanager
def _changing(name: str) -> Iterator[LocalCluster]:
    with _opened(name) as folder:
        from server.local.cluster import LocalCluster
        from server.local.folder import exclusive

        for number in signal.SIGTERM, signal.SIGHUP:
            if signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, signal.default_int_handler)
        with exclusive(_say) as guard:
            yield LocalCluster(folder, guard, _say)


@contextmanager
def _optional_context() -> Iterator[None]:
    """Report a contexts file that cannot be used, because the cluster works without it."""
    try:
        yield
    except InvalidArgument as error:
        _say(f"the saved contexts are unchanged: {error}")


@app.command()
@with_json_switch
def start(
    name: Name = DEFAULT_NAME,
    bookies: Annotated[
        int | None, typer.Option(min=1, help="Number of bookies. Default: 4.")
    ] = None,
    brokers: Annotated[
        int | None, typer.Option(min=1, help="Number of brokers. Default: 2.")
    ] = None,
    store: Annotated[
        Store | None,
        typer.Option(
            help="Metadata store. Default: ZooKeeper, if Java is installed and"
            " ZooKeeper is installed or can be downloaded."
        ),
    ] = None,
    port: Annotated[int | None, _port("clients", 6650)] = None,
    http_port: Annotated[int | None, _port("REST and the console", 8080)] = None,
    all_protocols: Annotated[
        bool,
        typer.Option(
            "--all-protocols",
            help="Also serve the clients of Pulsar, Kafka, RabbitMQ, MQTT and RocketMQ.",
        ),
    ] = False,
    join: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Make this cluster and that running local cluster peers; can be repeated.",
        ),
    ] = None,
    output: OutputFormat = Format.TABLE,
) -> None:
    """Start a cluster in the background, and wait until it is ready.

    A cluster that exists keeps its data, addresses and metadata store. A context with the cluster's
    name is saved, and becomes the current one if there is none.

    \b
    magnetar local start
    magnetar local start --name west --join local
    """
    with _changing(name) as cluster:
        from server.local.cluster import StartOptions, require_store
        from server.local.folder import Folder
        from server.local.layout import MAIN

        peers = [Folder(peer) for peer in join or ()]
        for peer in peers:
            if peer.name == name:
                raise InvalidArgument(f"{name} cannot join itself; give the new cluster a --name")
            require_store(peer)
        usual_ports = {MAIN: 6650, "http": 8080, **USUAL_PORTS}
        cluster.start(
            StartOptions(
                bookies=bookies,
                brokers=brokers,
                store=store,
                port=port,
                http_port=http_port,
                protocols=list(USUAL_PORTS) if all_protocols else [],
                usual_ports=usual_ports if name == DEFAULT_NAME else {},
            )
        )
        with _optional_context():
            _say(local_context.save(cluster.folder, select=True))
        for peer in peers:
            cluster.join(peer)
            _say(f"{name} and {peer.name} are peers")
        _print_status(cluster.folder, output)


@app.command()
@with_json_switch
def status(name: Name = DEFAULT_NAME, output: OutputFormat = Format.TABLE) -> None:
    """Show the cluster's addresses, and which of its servers run."""
    with _opened(name) as folder:
        _print_status(folder, output)


def _print_status(folder: Folder, output: Format) -> None:
    from server.local.detached import running_pid
    from server.local.folder import all_layouts

    layout = folder.read()
    pids = {server.name: running_pid(folder.pid_file(server.name)) for server in layout.servers}
    brokers = layout.with_role("broker")
    consoles = (f"{broker.http_url}/console" for broker in brokers if pids[broker.name])
    summary = {
        "name": folder.name,
        "service_url": layout.service_url,
        "console": next(consoles, ""),
        **{
            protocol: ",".join(f"{LOOPBACK}:{broker.other_ports[protocol]}" for broker in brokers)
            for protocol in USUAL_PORTS
            if protocol in brokers[0].other_ports
        },
        "store": "embedded" if layout.store_reason else "zookeeper",
        "store_reason": layout.store_reason,
        "metadata_url": layout.store.metadata_url,
        "folder": str(folder.path),
        "other_clusters": [other for other in all_layouts() if other != folder.name],
    }
    rows = [
        {
            "name": server.name,
            "state": "running" if pids[server.name] else "stopped",
            "pid": pids[server.name],
            "address": server.address,
            "http_url": server.http_url,
        }
        for server in (layout.store, *layout.with_role("bookie"), *brokers)
    ]
    if output.structured:
        dump(output, {**summary, "servers": rows})
    else:
        record(summary)
        typer.echo()
        table(({**row, "pid": str(row["pid"] or "")} for row in rows), "")


@app.command()
def url(name: Name = DEFAULT_NAME) -> None:
    """Print the service URL, which lists all brokers."""
    with _opened(name) as folder:
        typer.echo(folder.read().service_url)


@app.command()
def add(
    role: Annotated[Role, typer.Argument(metavar="bookie|broker", help="Kind of server.")],
    count: Annotated[int, typer.Option("-n", "--count", min=1, help="Number of servers.")] = 1,
    name: Name = DEFAULT_NAME,
) -> None:
    """Add a bookie or a broker to the running cluster."""
    with _changing(name) as cluster:
        _report("added", cluster.add("bookie" if role is Role.BOOKIE else "broker", count))
        with _optional_context():
            local_context.save(cluster.folder, select=False)


@app.command()
def kill(
    servers: Annotated[
        list[str] | None, typer.Argument(metavar="[SERVER]...", help="Servers, such as broker-1.")
    ] = None,
    everything: Annotated[
        bool, typer.Option("--all", allow_from_autoenv=False, help="Kill all servers.")
    ] = False,
    name: Name = DEFAULT_NAME,
) -> None:
    """Kill servers with SIGKILL, as in a crash. Their data stays."""
    if bool(servers) == everything:
        raise InvalidArgument("give either --all, or servers from `magnetar local status`")
    with _changing(name) as cluster:
        _report("killed", cluster.kill(servers or ()))


@app.command()
def restart(servers: Servers = None, name: Name = DEFAULT_NAME) -> None:
    """Start servers again, after stopping those that run."""
    with _changing(name) as cluster:
        _report("restarted", cluster.restart(servers or ()))
        if not servers:
            with _optional_context():
                _say(local_context.save(cluster.folder, select=True))


@app.command()
def stop(servers: Servers = None, name: Name = DEFAULT_NAME) -> None:
    """Stop the cluster, or some of its servers. The data stays."""
    with _changing(name) as cluster:
        _report("stopped", cluster.stop(servers or ()))
        if not servers:
            with _optional_context():
                _say(local_context.release(cluster.folder, remove=False))


@app.command()
def logs(
    servers: Servers = None,
    lines: Annotated[
        int, typer.Option("-n", "--lines", min=0, help="Number of last lines of each server.")
    ] = 20,
    follow: Annotated[
        bool, typer.Option("-f", "--follow", help="Keep printing new lines until Ctrl-C.")
    ] = False,
    name: Name = DEFAULT_NAME,
) -> None:
    """Print the end of the servers' logs."""
    with _opened(name) as folder:
        files = [folder.log(server.name) for server in folder.read().named(servers or ())]
        print_logs(files, lines=lines, follow=follow)


@app.command()
def purge(name: Name = DEFAULT_NAME, yes: Yes = False) -> None:
    """Stop the cluster, and delete its data and its context."""
    with _opened(name) as folder:
        folder.read()
    confirm(yes, f"deletes the cluster {name} and all its messages", name)
    with _changing(name) as cluster:
        with _optional_context():
            _say(local_context.release(folder, remove=True))
        cluster.purge()
        kept = f"; {folder.path} stays, because it has other files" if folder.path.exists() else ""
        _say(f"deleted the cluster {name}{kept}")
