"""A new virtual environment and a working folder, both independent of this checkout."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from server.commands.servers import USUAL_PORTS
from tests.server.processes import discard_log, wait_until_ready

INSTALLING_LIMIT_S = 600
RUN_LIMIT_S = 120
READY = re.compile(r"ready on (\S+:\d+)")


def wheel_of(packages: Path, name: str = "magnetar") -> Path:
    (found,) = packages.glob(f"{name}-*.whl")
    return found


class Environment:
    """A virtual environment whose commands run in `folder`, which is first on the import path."""

    def __init__(self, place: Path, folder: Path, python: str = sys.executable) -> None:
        self._place, self.folder = place, folder
        subprocess.run([python, "-m", "venv", str(place)], check=True)
        inherited = {
            name: text
            for name, text in os.environ.items()
            if not name.startswith(("MAGNETAR_", "AWS_"))
        }
        self.variables = {**inherited, "PYTHONPATH": str(folder), "PYTHONDONTWRITEBYTECODE": ""}
        self.startup_text = ""
        """What the last `standalone` printed until it was ready."""

    def program(self, name: str) -> str:
        """Return the path of `python`, `magnetar` or another program of the environment."""
        return str(self._place / "bin" / name)  # an absolute path is unchanged

    @property
    def site_packages(self) -> Path:
        (found,) = self._place.glob("lib/python*/site-packages")
        return found

    def run(
        self, name: str, *arguments: str, fails: bool = False, limit_s: float = RUN_LIMIT_S
    ) -> str:
        """Run a program and return its stdout, or its stderr if it is expected to fail."""
        done = subprocess.run(
            [self.program(name), *arguments],
            cwd=self.folder,
            env=self.variables,
            capture_output=True,
            text=True,
            timeout=limit_s,
        )
        assert bool(done.returncode) is fails, f"{done.returncode}: {done.stdout}{done.stderr}"
        return done.stderr if fails else done.stdout

    def install(self, *what: str) -> None:
        """Run `pip install` with the index that pip is configured to use."""
        command = ("-m", "pip", "install", "--quiet", "--no-compile", *what)
        self.run("python", *command, limit_s=INSTALLING_LIMIT_S)

    def installed(self) -> set[str]:
        """Return the names of the installed distributions, in lower case."""
        return {
            one.name.partition("-")[0].lower() for one in self.site_packages.glob("*.dist-info")
        }

    @contextmanager
    def standalone(self) -> Iterator[str]:
        """Run `magnetar standalone` and yield its URL, which commands also get as a variable."""
        command = [
            self.program("magnetar"),
            "standalone",
            "--data",
            "data",
            "--port",
            "0",
            "--http-port",
            "0",
            "--all-protocols",
            *(f"--{protocol}-port=0" for protocol in USUAL_PORTS),
        ]
        with subprocess.Popen(
            command, cwd=self.folder, env=self.variables, stderr=subprocess.PIPE, text=True
        ) as server:
            self.startup_text = wait_until_ready(server)
            discard_log(server)
            url = f"magnetar://{READY.findall(self.startup_text)[0]}"
            self.variables["MAGNETAR_SERVICE_URL"] = url
            try:
                yield url
            finally:
                server.send_signal(signal.SIGTERM)
                server.wait(RUN_LIMIT_S)
        assert server.returncode == 0
