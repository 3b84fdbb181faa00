"""Stripe the flights over a local cluster, add a bookie, kill a bookie and a broker, and check.

The exit status is 0 only if each printed claim holds, and no message was lost, duplicated or out of
order. Set LOSE=1 to drop one row before the comparison, which shows that a loss is detected.
"""

import argparse
import asyncio
import gc
import os
import platform
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import FrameType

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from demo import flights as table
from demo.flights import Flight
from demo.report import combine, last_line, show, show_fragments, write
from demo.steps import TOPIC, Claim, Steps
from demo.stream import Pause, PlannedKill, Stream
from magnetar import Client, __version__
from magnetar.errors import MagnetarError, NotSupported
from server.local.process_cluster import ProcessCluster
from server.local.processes import ProcessFailed
from server.local.zookeeper import ZooKeeper, find_zookeeper

MARGIN_FLIGHTS = 8_000
"""The flights before and after a kill, which the checks of the stripes need."""
SHORT_STRIPES = "internal.ledger.max_stripe_entries=1"
"""By default a stripe has many entries, and the few megabytes here would spread unevenly."""
PROGRESS_INTERVAL_S = 0.1
RUN_LIMIT_S = 900.0
REPEAT_INTERRUPT_S = 10.0
EXPECTED = (table.DataUnavailable, ProcessFailed, MagnetarError)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m demo", description=__doc__)
    parser.add_argument(
        "--flights", type=int, default=table.FLIGHTS, help="number of flights to send"
    )
    parser.add_argument("--producers", type=int, default=2)
    parser.add_argument(
        "--kill-bookie-at", type=float, default=0.3, metavar="FRACTION",
        help="kill a bookie once this fraction of the flights is acknowledged; above 1 means never",
    )  # fmt: skip
    parser.add_argument(
        "--kill-broker-at", type=float, default=0.6, metavar="FRACTION",
        help="kill the topic's owner broker at this fraction; above 1 means never",
    )  # fmt: skip
    parser.add_argument("--report", type=Path, default=table.CACHE / "demo.json")
    parser.add_argument("--keep", action="store_true", help="keep the data and the logs")
    arguments = parser.parse_args()
    if arguments.flights < 3 * MARGIN_FLIGHTS or arguments.producers < 1:
        parser.error(f"give at least {3 * MARGIN_FLIGHTS} flights and one producer")
    return arguments


def _pauses(
    arguments: argparse.Namespace,
    cluster: ProcessCluster,
    client: Client,
    stream: Stream,
    steps: Steps,
) -> list[Pause]:
    async def kill_bookie() -> None:
        stream.kill_soon(PlannedKill("bookie", await steps.bookie_in_use(), cluster.kill))

    async def kill_owner() -> None:
        await stream.send_delayed(client)
        stream.kill_soon(PlannedKill("owner broker", await cluster.owner_of(TOPIC), cluster.kill))

    count = len(stream.live.flights)
    latest = count - MARGIN_FLIGHTS
    kills = [
        Pause(min(max(2 * MARGIN_FLIGHTS, int(count * fraction)), latest), action)
        for fraction, action in (
            (arguments.kill_bookie_at, kill_bookie),
            (arguments.kill_broker_at, kill_owner),
        )
        if fraction <= 1
    ]
    undisturbed = min((kill.at_flight for kill in kills), default=latest)
    return [
        Pause(undisturbed // 2, steps.check_striping_and_add_bookie),
        Pause(undisturbed, steps.check_nothing_moved),
        *kills,
    ]


async def _follow(stream: Stream, progress: Progress, total: int) -> None:
    bars = [
        progress.add_task(name, total=total) for name in ("published", "consumed live", "read back")
    ]
    printed = 0
    while True:
        progress.update(bars[0], completed=stream.counts.acknowledged)
        progress.update(bars[1], completed=stream.live.rows_seen)
        progress.update(bars[2], completed=stream.log.rows_seen)
        for kill in stream.counts.kills[printed:]:
            progress.console.print(
                f"[red]killed[/] {kill.role} {kill.name} (pid {kill.pid}) with {kill.at_flight:,} "
                f"flights durable"
            )
        printed = len(stream.counts.kills)
        await asyncio.sleep(PROGRESS_INTERVAL_S)


async def _run(
    arguments: argparse.Namespace,
    cluster: ProcessCluster,
    flights: Sequence[Flight],
    console: Console,
) -> tuple[Stream, list[Claim]]:
    stream = Stream(cluster.service_url, TOPIC, flights, arguments.producers)
    async with Client(cluster.service_url) as client:
        steps = Steps(cluster, client, console)
        await steps.create_tenant()
        console.print(f"publishing {len(flights):,} flights, keyed by tail number")
        await _with_progress(stream, _pauses(arguments, cluster, client, stream, steps), console)
        for kill in stream.counts.kills:
            await steps.check_kill(kill)
            if stream.delayed and kill.name in cluster.broker_names:
                steps.check_delayed(stream.delayed, kill)
        show_fragments(console, await steps.ledgers(), cluster.bookie_names, stream.counts)
    return stream, steps.claims


async def _with_progress(stream: Stream, pauses: Sequence[Pause], console: Console) -> None:
    columns = (
        TextColumn("{task.description:14}"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
    )
    with Progress(*columns, console=console) as progress:
        following = asyncio.create_task(_follow(stream, progress, len(stream.live.flights)))
        try:
            await stream.run(pauses)
            await stream.read_back()
            await asyncio.sleep(2 * PROGRESS_INTERVAL_S)
        finally:
            following.cancel()


def _zookeeper(console: Console) -> ZooKeeper | None:
    try:
        zookeeper = find_zookeeper(table.CACHE / "zookeeper", console.out)
    except NotSupported as reason:
        console.out(f"the metadata is in the embedded store, because {reason}")
        return None
    console.out(f"the metadata is in {zookeeper.description}")
    return zookeeper


def _demonstrate(arguments: argparse.Namespace, console: Console, folder: Path) -> bool:
    console.print("reading the flights that left New York in 2013 …")
    flights = table.load(table.archive())[: arguments.flights]
    # The table never changes, so garbage collection of it would only stall the clients.
    gc.freeze()
    cluster = ProcessCluster(
        folder, zookeeper=_zookeeper(console), broker_options=["--set", SHORT_STRIPES]
    )
    began_s = time.perf_counter()
    with cluster:
        for name, child in cluster.children.items():
            console.print(f"  {name:10} pid {child.pid}, port {cluster.ports[name]}")
        console.print(f"ready in {time.perf_counter() - began_s:.1f} s, with {SHORT_STRIPES}")
        stream, claims = asyncio.run(_run(arguments, cluster, flights, console))
    if os.environ.get("LOSE") == "1":
        console.print("[yellow]LOSE=1: one row is dropped before comparing")
        stream.log.forget(len(flights) // 2)
    log, live = stream.log.verdict(), stream.live.verdict()
    show(console, stream.counts, log, live)
    versions = f"magnetar {__version__}, Python {platform.python_version()}"
    write(arguments.report, stream.counts, log, live, claims, versions)
    verdict = combine(log, live)
    console.print(f"report: {arguments.report}", highlight=False)
    print(last_line(verdict), flush=True)
    untrue = [claim for claim in claims if not claim.holds]
    for claim in untrue:
        print(f"demo: not true: {claim.text}", file=sys.stderr)
    return verdict.clean and not untrue


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    """Raise SIGINT as Ctrl-C does, and repeat it periodically until the process exits."""
    signal.setitimer(signal.ITIMER_REAL, REPEAT_INTERRUPT_S, REPEAT_INTERRUPT_S)
    signal.raise_signal(signal.SIGINT)


def _leaves(group: ExceptionGroup[Exception]) -> Iterator[Exception]:
    for error in group.exceptions:
        if isinstance(error, ExceptionGroup):
            yield from _leaves(error)
        else:
            yield error


def _print_error(error: Exception) -> None:
    print(f"demo: {type(error).__name__}: {error}", file=sys.stderr)


def main() -> int:
    arguments = _arguments()
    console = Console(highlight=False)
    # SIGTERM and the time limit stop all processes, just as Ctrl-C does.
    signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs start without it
    signal.signal(signal.SIGTERM, _interrupt)
    signal.signal(signal.SIGALRM, _interrupt)
    signal.setitimer(signal.ITIMER_REAL, RUN_LIMIT_S)
    folder = Path(tempfile.mkdtemp(prefix="magnetar-demo-"))
    try:
        return 0 if _demonstrate(arguments, console, folder) else 1
    except KeyboardInterrupt:
        console.print("interrupted; every process started here has ended")
        return 130
    except EXPECTED as failure:
        _print_error(failure)
    except ExceptionGroup as group:
        expected, unexpected = group.split(EXPECTED)
        if unexpected is not None:
            raise
        assert expected is not None
        for error in _leaves(expected):
            _print_error(error)
    finally:
        if arguments.keep:
            console.print(f"kept: {folder}", highlight=False)
        else:
            shutil.rmtree(folder, ignore_errors=True)
    return 1


if __name__ == "__main__":
    sys.exit(main())
