"""Run the benchmarks of `bench.rows`."""

import argparse
import shutil
import sys
import tempfile
from pathlib import Path

from bench import report
from bench.percentiles import Figures
from bench.report import Measured, Row
from bench.rows import ROWS
from magnetar.errors import MagnetarError
from server.local.process_cluster import ProcessCluster
from server.local.processes import ProcessFailed
from tests.zookeeper_server import ZooKeeperServer, missing_for_zookeeper

RESULTS = Path(__file__).resolve().parent / "results"
RUNS = 3
FAILURES = (ProcessFailed, MagnetarError, ExceptionGroup, OSError, ValueError)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=[row.name for row in ROWS])
    parser.add_argument("--runs", type=int, default=RUNS, help="number of runs for each median")
    parser.add_argument("--quick", action="store_true", help="run once, with fewer messages")
    parser.add_argument(
        "--served", action="store_true", help="use `magnetar metadata` instead of ZooKeeper"
    )
    parser.add_argument("--name", default="latest", help="name of the file in bench/results")
    return parser.parse_args()


def _measure(row: Row, cluster: ProcessCluster, arguments: argparse.Namespace) -> Measured:
    """Run a benchmark several times. A failed run is recorded and does not stop the others."""
    assert row.measure is not None
    runs: list[Figures] = []
    failure = ""
    for run in range(1 if arguments.quick else min(arguments.runs, row.runs or arguments.runs)):
        try:
            runs.append(row.measure(cluster, arguments.quick))
            print(f"{row.name:14} run {run + 1}  {runs[-1]}", flush=True)
        except FAILURES as error:
            failure = f"failed: {type(error).__name__}: {str(error)[-500:]}"
            print(f"{row.name:14} run {run + 1}  {failure}", file=sys.stderr, flush=True)
    return Measured(row, tuple(runs), failure.replace("\n", " "))


def _run(arguments: argparse.Namespace, folder: Path, metadata_url: str) -> list[Measured]:
    more = {"metadata": "ZooKeeper" if metadata_url else "magnetar metadata"}
    measured = []
    with ProcessCluster(folder / "cluster", metadata_url=metadata_url) as cluster:
        for row in ROWS:
            if not arguments.rows or row.name in arguments.rows:
                measured.append(_measure(row, cluster, arguments))
                report.write(RESULTS, arguments.name, measured, more)
    return measured


def main() -> int:
    arguments = _arguments()
    folder = Path(tempfile.mkdtemp(prefix="magnetar-bench-"))
    zookeeper = None
    try:
        url = ""
        if not arguments.served:
            if missing := missing_for_zookeeper():
                print(
                    f"bench: ZooKeeper needs {', '.join(missing)}; or use --served", file=sys.stderr
                )
                return 1
            zookeeper = ZooKeeperServer(folder / "zookeeper")
            zookeeper.start()
            url = f"zk://{zookeeper.address}/bench"
        measured = _run(arguments, folder, url)
    finally:
        if zookeeper is not None:
            zookeeper.kill()
        shutil.rmtree(folder, ignore_errors=True)
    print(f"\n{report.as_markdown(measured, report.machine())}")
    return 1 if any(one.failure for one in measured) else 0


if __name__ == "__main__":
    sys.exit(main())
