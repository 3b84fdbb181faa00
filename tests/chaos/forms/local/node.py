"""A server as a child process."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from server.local.commands import ROOT
from server.local.ports import LOOPBACK, free_port
from server.local.processes import Child, start
from tests.chaos.cluster import BOOKIE_SETTINGS, Role
from tests.chaos.forms.local import sync_hook
from tests.chaos.waiting import require_eventually


async def execute(
    command: Sequence[str], environment: Mapping[str, str] | None = None, script: str = ""
) -> tuple[int, str]:
    """Run a command, and return its exit status and all its output."""
    process = await asyncio.create_subprocess_exec(
        *command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={**os.environ, **(environment or {})},
    )
    try:
        output, _ = await process.communicate(script.encode())
    finally:
        if process.returncode is None:
            process.kill()
    return await process.wait(), output.decode()


def importing(tree: Path) -> dict[str, str]:
    """Return the environment in which Python imports Magnetar from `tree`."""
    return {"PYTHONPATH": f"{tree}:{tree / 'client'}", "PYTHONSAFEPATH": "1"}


class LocalNode:
    """A `cluster.Node` whose `tree` and `environment` are read at each start."""

    def __init__(self, name: str, role: Role, folder: Path) -> None:
        self.name, self.role = name, role
        self.host, self.port, self.http_port = LOOPBACK, free_port(), free_port()
        self.kafka_port = 0
        self.folder = folder / name
        self.data = self.folder / "data"
        self.data.mkdir(parents=True)
        self.syncs = sync_hook.SyncHook(self.folder)
        self.arguments: list[str] = []
        self.tree = ROOT
        self.environment: dict[str, str] = {}
        self.child: Child | None = None
        self._wrapper: list[str] = []
        self._log = folder / f"{name}.log"
        self._log.touch()
        self._log_start = 0

    def _command(self) -> list[str]:
        if self.role is Role.ZOOKEEPER:
            return ["java", *self.arguments]
        if self.role is Role.BROKER:
            return [sys.executable, "-m", "magnetar", *self.arguments]
        settings = [f"--set={key}={value}" for key, value in BOOKIE_SETTINGS.items()]
        return [sys.executable, sync_hook.__file__, str(self.folder), *self.arguments, *settings]

    async def start(self, *options: str) -> None:
        self._log_start = self._log.stat().st_size
        self.child = start(
            self.name,
            [*self._wrapper, *self._command(), *options],
            self._log,
            {**importing(self.tree), **self.environment},
        )

    async def _end(self, number: int) -> None:
        if child := self.child:
            child.signal(number)
            await require_eventually(f"{self.name} exits", lambda: not child.alive, 0.02)

    async def kill(self) -> None:
        await self._end(signal.SIGKILL)

    async def terminate(self) -> None:
        await self._end(signal.SIGTERM)

    async def pause(self) -> None:
        self.child.signal(signal.SIGSTOP)

    async def resume(self) -> None:
        self.child.signal(signal.SIGCONT)

    async def exit_status(self) -> int | None:
        return self.child.process.poll()

    async def log(self) -> str:
        return self._log.read_bytes()[self._log_start :].decode(errors="replace")

    async def wipe(self) -> None:
        for path in self.data.iterdir():
            (shutil.rmtree if path.is_dir() else os.unlink)(path)
