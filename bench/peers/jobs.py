"""Compare a worker on a standalone server with Celery on one node of RabbitMQ.

Each is one process that works off a backlog of empty jobs with a plain function. The jobs are on
disk, and are acknowledged after the function has returned. Celery has the pool `solo`, a large
prefetch, and no results or events.
"""

import argparse
import json
import os
import sys
import tempfile
import time
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from statistics import median
from typing import Final

from celery import Celery

import magnetar
from bench.peers.servers import rabbitmq, start_server
from bench.report import machine
from magnetar import sync
from magnetar.schema import JsonSchema
from magnetar.testing import standalone
from server.local.commands import ROOT, tree_environment
from server.local.ports import LOOPBACK
from server.local.processes import ProcessFailed

MODULE: Final = "bench.peers.jobs"
JOB: Final = {"order_id": "17", "text": "x" * 200}
CELERY_OPTIONS: Final = [
    "--pool=solo",
    "--without-gossip",
    "--without-mingle",
    "--without-heartbeat",
]
LIMIT_S: Final = 300

app = magnetar.App()
celery = Celery()
celery.conf.update(
    task_acks_late=True,
    task_ignore_result=True,
    task_default_queue_type="quorum",
    worker_prefetch_multiplier=500,
    worker_enable_remote_control=False,
    broker_transport_options={"confirm_publish": True},
)
_numbers = count(1)
_jobs = int(os.environ.get("JOBS", 0))
_times_s: list[float] = []


@app.on("jobs", "workers")
def work(job: dict[str, str]) -> None:
    """Do nothing, but write the rate between the first and the last job to a file."""
    if next(_numbers) in (1, _jobs):
        _times_s.append(time.monotonic())
        if len(_times_s) == 2:
            Path(os.environ["RATE_FILE"]).write_text(f"{(_jobs - 1) / (_times_s[1] - _times_s[0])}")


task = celery.task(work, name="work")


def _rate_of(arguments: list[str], jobs: int, file: Path) -> int:
    variables = tree_environment() | {"JOBS": str(jobs), "RATE_FILE": str(file)}
    with ExitStack() as stack:
        command = [sys.executable, "-m", *arguments]
        worker = start_server(stack, file.with_suffix(".log"), command, variables)
        for _ in range(LIMIT_S):
            time.sleep(1)
            if file.exists() and (rate := file.read_text()):
                time.sleep(1)  # for the last acknowledgements
                return round(float(rate))
        raise ProcessFailed(f"the worker did not finish {jobs} jobs: {worker.log_end()}")


def _magnetar(url: str, jobs: int, file: Path) -> int:
    with sync.Client(url) as client:
        producer = client.create_producer("jobs", schema=JsonSchema(dict[str, str]))
        for _ in range(jobs):
            producer.send_async(JOB)
        producer.flush()
    return _rate_of(["magnetar", "worker", f"{MODULE}:app", f"--url={url}"], jobs, file)


def _celery(url: str, jobs: int, file: Path) -> int:
    with celery.connection_for_write(url) as connection:
        for _ in range(jobs):
            task.apply_async([JOB], connection=connection)
    arguments = ["celery", f"--broker={url}", f"--app={MODULE}:celery", "worker", *CELERY_OPTIONS]
    return _rate_of(arguments, jobs, file)


def main() -> None:
    parser = argparse.ArgumentParser(prog=f"python -m {MODULE}", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=10_000, help="Magnetar gets ten times as many")
    given = parser.parse_args()
    about = machine() | {"quorums": "one copy"}
    runs: dict[str, list[int]] = {"Magnetar": [], "Celery": []}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="magnetar-peers-")))
        ours = stack.enter_context(standalone())
        theirs = f"amqp://{LOOPBACK}:{stack.enter_context(rabbitmq.single_node(folder)).amqp_port}"
        for number in range(given.rounds):
            runs["Magnetar"].append(_magnetar(ours, 10 * given.jobs, folder / f"ours-{number}"))
            runs["Celery"].append(_celery(theirs, given.jobs, folder / f"theirs-{number}"))
    results = ROOT / "bench" / "results" / "beside_celery.json"
    results.write_text(json.dumps({"about": about, "runs": runs}, indent=1) + "\n")
    for name, rates in runs.items():
        print(f"{name}: {median(rates):,} jobs per second, from {rates}")


if __name__ == "__main__":
    main()
