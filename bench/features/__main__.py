"""Time each feature beside its plain path, RabbitMQ or Mosquitto, and an earlier revision.

If RocketMQ's rows are chosen, everything runs in a network namespace with only loopback, because
its Python client probes a public address. A row that fails is named below the tables.
"""

import argparse
import json
import signal
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from bench.features import catalog, rocketmq
from bench.features.report import CURRENT, Runs, as_markdown
from bench.features.systems import Tree
from bench.features.trial import Row
from bench.peers.servers import mosquitto, rabbitmq
from bench.peers.servers.magnetar import LAST_RELEASE, unpack_last_release
from bench.report import machine
from server.local.commands import ROOT, tree_environment
from server.local.processes import ProcessFailed
from tests.interop import network
from tests.interop.rocketmq_clients.programs import download_python_client


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench.features", description=__doc__)
    add = parser.add_argument
    add("patterns", nargs="*", default=["*"], help="names of rows, such as 'amqp-*' (default: all)")
    add("--list", action="store_true", help="print the names of the rows")
    add("--rounds", type=int, default=3, help="runs of each row (default: 3)")
    add("--revision", default=LAST_RELEASE[1], help="the commit to compare (default: last release)")
    add("--no-revision", dest="revision", action="store_const", const=None, help="compare none")
    add("--no-peers", action="store_true", help="leave out RabbitMQ and Mosquitto")
    results = ROOT / "bench" / "results" / "features.json"
    add("--output", type=Path, default=results, help="file for the runs")
    return parser


def _run_rounds(rows: Sequence[Row], given: argparse.Namespace, runs: Runs) -> None:
    """Run each row on one system after another, in reverse order in every second round."""
    about = machine() | {"revision": given.revision, "quorums": "one copy, except in a cluster"}
    with ExitStack() as stack:

        def new_folder() -> Path:
            return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="magnetar-bench-")))

        caching = {"PYTHONDONTWRITEBYTECODE": ""}  # as for the revision
        trees = {CURRENT: Tree(stack, new_folder(), tree_environment() | caching)}
        if given.revision:
            variables = unpack_last_release(folder := new_folder(), given.revision)
            trees[given.revision] = Tree(stack, folder, variables)
        for number in range(given.rounds):
            for row in rows:
                turns = [(name, tree, row.setup) for name, tree in trees.items()]
                if row.peer and not given.no_peers:
                    turns.append((row.peer, trees[CURRENT], row.peer))
                for system, tree, setup in reversed(turns) if number % 2 else turns:
                    run = tree.measure(row, setup)
                    runs.setdefault(row.name, {}).setdefault(system, []).append(run)
                    print(f"round {number + 1}, {row.name}, {system}: {run}", file=sys.stderr)
                given.output.write_text(json.dumps({"about": about, "runs": runs}, indent=1) + "\n")


def _run_isolated(*, with_peers: bool) -> int:
    """Download the clients and peers, and run this program again without a network."""
    for download in (
        download_python_client,
        *(rabbitmq.download_server, mosquitto.install) * with_peers,
    ):
        with suppress(ProcessFailed):  # only the rows that need it fail
            download()
    signal.signal(signal.SIGINT, lambda *_: None)  # the child gets it too, and prints its tables
    return network.run_isolated("-m", "bench.features", *sys.argv[1:])


def main() -> int:
    parser = _parser()
    given = parser.parse_args()
    try:
        rows = catalog.choose(given.patterns)
    except ValueError as error:
        parser.error(str(error))
    if given.list:
        print(*(row.name for row in rows), sep="\n")
        return 0
    if any(row in rocketmq.ROWS for row in rows) and not network.is_isolated():
        return _run_isolated(with_peers=not given.no_peers)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    runs: Runs = {}
    try:
        _run_rounds(rows, given, runs)
    except KeyboardInterrupt:
        return 130
    finally:
        print(as_markdown(rows, runs, given.revision))
    return any("failure" in run for row in runs.values() for its in row.values() for run in its)


if __name__ == "__main__":
    sys.exit(main())
