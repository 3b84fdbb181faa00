"""The steps of an upgrade: check, link the program, restart in turn, and compare the releases.

It stores no progress. A repeated run sees which program each process runs, and so continues.
"""

import asyncio
import json
import subprocess
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from magnetar import __version__
from magnetar.errors import (
    ConnectionLoss,
    InvalidArgument,
    OperationTimeout,
    RequestFailed,
    SessionExpired,
)
from magnetar.runtime.clock import SystemClock
from metadata.held_level import has_level_started
from metadata.levels import LEVEL, is_previous_release
from server.upgrade import program
from server.upgrade.start_check import Server
from server.upgrade.turns import Turns
from server.upgrade.units import Unit, server_units

POLL_S: Final = 0.5


def check_host() -> list[tuple[Unit, Server]]:
    """Return this host's servers. Raises InvalidArgument with all that would not start."""
    own, servers, problems = program.own_program(), [], []
    for unit in server_units():
        try:
            done = unit.run(own, "--check")
        except (OSError, KeyError, subprocess.TimeoutExpired) as error:
            problems.append(f"{unit.name}: {error}")
            continue
        if done.returncode:
            problems.append(f"{unit.name}: {done.stderr.strip().removeprefix('magnetar: ')}")
        else:
            servers.append((unit, Server(**json.loads(done.stdout.splitlines()[-1]))))
    if problems:
        raise InvalidArgument(
            f"release {__version__} would not start, so nothing was changed\n" + "\n".join(problems)
        )
    if not servers:
        raise InvalidArgument("this host has no unit magnetar-broker or magnetar-bookie in use")
    return servers


async def _is_ready(server: Server) -> bool:
    async with server.session() as store:
        turns = Turns(store)
        return not await turns.why_not_ready(await turns.registration(server.kind, server.id))


async def _check_way_back(server: Server, release: str) -> None:
    if is_previous_release(release):
        async with server.session() as store:
            if await has_level_started(store, SystemClock()):
                raise InvalidArgument(
                    f"format level {LEVEL} has started, and topics that use it do not open under"
                    f" {release}; restore a backup from before the upgrade, or add --force"
                )


@dataclass(frozen=True, slots=True)
class Upgrade:
    """Moves a host's servers to this release, or with `undo` to the one that they had before."""

    say: Callable[[str], None]
    timeout_s: float
    undo: bool = False
    force: bool = False

    def run(self, servers: list[tuple[Unit, Server]]) -> None:
        programs = {unit.program: server for unit, server in servers}
        if self.undo and not self.force:
            for path, server in programs.items():
                asyncio.run(_check_way_back(server, program.previous_release(path)))
        for path in programs:
            try:
                program.unlink(path) if self.undo else program.link(path)
            except OSError as error:
                raise InvalidArgument(f"cannot replace {path}: {error}") from error
        started = [one for one in servers if not one[0].is_stopped]
        # The servers that are down come first, because the others wait for them.
        started.sort(key=lambda one: asyncio.run(_is_ready(one[1])))
        for unit, server in started:
            asyncio.run(self._replace(unit, server))
        for unit, server in servers:
            state = "stays stopped" if unit.is_stopped else asyncio.run(self._verify(unit, server))
            self.say(f"{server.kind} {server.id} {state}")

    def _is_done(self, pid: int) -> bool:
        return pid != 0 and program.runs_own_program(pid) != self.undo

    async def _replace(self, unit: Unit, server: Server) -> None:
        async with server.session() as store:  # its end also ends the turn
            turns = Turns(store)
            pid = await asyncio.to_thread(unit.pid)
            if pid and not self._is_done(pid):
                await self._wait(
                    f"to restart {unit.name}",
                    lambda: turns.why_not_my_turn(server.kind, server.id, force=self.force),
                )
                pid = await asyncio.to_thread(unit.pid)
            if not self._is_done(pid):
                self.say(f"restarting {unit.name}")
                await asyncio.to_thread(unit.restart)
                pid = await asyncio.to_thread(unit.pid)

            async def why_not_ready() -> str:
                if not pid or await asyncio.to_thread(unit.pid) != pid:
                    raise RequestFailed(
                        f"{unit.name} has ended; `journalctl -u {unit.name}` says why. Remove the"
                        " cause and run this command again, or add --undo"
                    )
                problem = await turns.why_not_ready(
                    await turns.registration(server.kind, server.id)
                )
                return problem and f"{server.kind} {server.id} {problem}"

            await self._wait(f"for {unit.name}", why_not_ready, quiet_s=30)

    async def _verify(self, unit: Unit, server: Server) -> str:
        async with server.session() as store:
            found = await Turns(store).registration(server.kind, server.id)
        release = found and (found.release or "an unknown release")
        is_done = self._is_done(await asyncio.to_thread(unit.pid))
        if not (found and is_done and (self.undo or release == __version__)):
            raise RequestFailed(
                f"{unit.name} {f'runs {release}' if found else 'is down'} after its restart; read"
                f" `journalctl -u {unit.name}`, and run this command again"
            )
        return f"runs {release}"

    async def _wait(
        self, purpose: str, why_wait: Callable[[], Awaitable[str]], quiet_s: float = 0
    ) -> None:
        """Wait until there is no reason to. Each new reason is printed, except in `quiet_s`."""
        clock, said = SystemClock(), ""
        start_s = clock.monotonic_s()
        while True:
            try:
                if not (reason := await why_wait()):
                    return
            except (ConnectionLoss, SessionExpired) as error:
                reason = f"the metadata store does not respond: {error}"
            waited_s = clock.monotonic_s() - start_s
            if waited_s >= self.timeout_s:
                raise OperationTimeout(
                    f"gave up waiting {purpose} after {self.timeout_s:g} s (--timeout-s): {reason};"
                    " to continue, run this command again"
                )
            if reason != said and waited_s >= quiet_s:
                self.say(f"waiting {purpose}: {(said := reason)}")
            await clock.sleep(POLL_S)
