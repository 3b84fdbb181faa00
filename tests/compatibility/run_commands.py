"""Runs the command lines in its arguments, and prints their statuses and output as JSON.

It uses the release on its import path. One process runs all lines, since starting is the main cost.
"""

from __future__ import annotations

import json
import shlex
import sys
from contextlib import redirect_stderr, redirect_stdout
from tempfile import TemporaryFile

import typer

from magnetar.cli import app


def run(line: str) -> tuple[object, str, str]:
    sys.argv = ["magnetar", *shlex.split(line)]
    status: object = 0
    with TemporaryFile("w+") as stdout, TemporaryFile("w+") as stderr:
        with redirect_stdout(stdout), redirect_stderr(stderr):
            try:
                app.main()
            except SystemExit as end:
                status = end.code
        stdout.seek(0)
        stderr.seek(0)
        return status, stdout.read(), stderr.read()


if __name__ == "__main__":
    app.app = typer.main.get_command(app.app)
    print(json.dumps({"source": app.__file__, "results": [*map(run, sys.argv[1:])]}))
