"""The command line. Each figure includes the start of its process."""

import os
import subprocess
import sys
from functools import partial
from typing import Final

from bench.features.sdk_receiving import RECEIVE
from bench.features.sdk_sending import SEND, store
from bench.features.trial import Row, Trial, body


def _run(trial: Trial, *arguments: str, units: int = 1, given: bytes = b"") -> bytes:
    command = [sys.executable, *arguments]
    variables = os.environ | {"MAGNETAR_SERVICE_URL": trial.servers.url}
    with trial.timed():
        output = subprocess.check_output(command, input=given, env=variables)
        trial.count = units
    return output


def produce(trial: Trial, count: int) -> None:
    lines = b"".join(body(number) + b"\n" for number in range(count))
    _run(trial, "-m", "magnetar", "produce", trial.topic, units=count, given=lines)


def consume(trial: Trial, count: int, flags: tuple[str, ...] = ()) -> None:
    store(trial, count)
    arguments = "consume", trial.topic, "-s", "s", "-n", str(count), *flags
    assert _run(trial, "-m", "magnetar", *arguments, units=count).count(b"\n") == count


def start(trial: Trial, arguments: tuple[str, ...]) -> None:
    _run(trial, *arguments)


ROWS: Final = (
    Row("cli-produce", SEND, partial(produce, count=50_000)),
    Row("cli-consume", RECEIVE, partial(consume, count=50_000)),
    Row("cli-consume-json", RECEIVE, partial(consume, count=50_000, flags=("--json",))),
    Row("start-grpc", None, partial(start, arguments=("-c", "import grpc")), "start"),
    Row(
        "start-help", "start-grpc", partial(start, arguments=("-m", "magnetar", "--help")), "start"
    ),
    Row("start-produce", "start-grpc", partial(produce, count=1), "start"),
)
