"""Runs one trial for each line of its input, and prints a line with the figures or the failure.

Each trial has a forked process, which need not import the clients, and takes their threads and
connections with it when it ends.
"""

import asyncio
import json
import multiprocessing
import os
import sys
import traceback
from multiprocessing.connection import Connection
from typing import Any, Final

from bench.features.catalog import ROWS
from bench.features.trial import Servers, Trial

TRIAL_LIMIT_S: Final = 90


def _run(request: dict[str, Any], results: Connection) -> None:
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # some clients log to the standard output
    row = ROWS[request["row"]]
    trial = Trial(Servers(**request["servers"]), request["topic"], row.seconds)
    try:
        if (running := row.run(trial)) is not None:
            asyncio.run(running)
        results.send(trial.figures)
    except Exception:
        results.send({"failure": traceback.format_exc(limit=-3)})


def _in_new_process(request: dict[str, Any]) -> Any:
    results, sending = multiprocessing.Pipe(duplex=False)
    process = multiprocessing.get_context("fork").Process(target=_run, args=(request, sending))
    process.start()
    sending.close()
    try:
        if results.poll(TRIAL_LIMIT_S):
            return results.recv()
        return {"failure": f"the row did not end within {TRIAL_LIMIT_S} s"}
    except EOFError:
        return {"failure": "the client crashed"}
    finally:
        process.kill()
        process.join()


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(_in_new_process(json.loads(line))), flush=True)
