"""An upgrade ends at a server that does not come back, and can be undone."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

import pytest

from magnetar.errors import RequestFailed
from server.upgrade import program
from server.upgrade.host import Upgrade
from server.upgrade.start_check import Server
from tests.server.upgrade.served import cluster


@dataclass
class FailingUnit:
    name: str
    program: Path
    is_stopped: bool = False
    restarts: int = 0

    def pid(self):
        return 0

    def restart(self):
        self.restarts += 1


async def test_no_unit_is_restarted_after_one_that_has_ended(tmp_path):
    (path := tmp_path / "magnetar").write_text("old")
    units = [FailingUnit("stopped", path, True), FailingUnit("a", path), FailingUnit("b", path)]
    async with cluster(tmp_path) as (url, _):
        options = {"metadata": url, "tls_certificate": "", "tls_key": "", "tls_trust_certs": ""}
        servers = [(unit, Server("bookie", unit.name, options)) for unit in units]

        with pytest.raises(RequestFailed, match="a has ended; `journalctl -u a`"):
            await asyncio.to_thread(Upgrade(print, timeout_s=60).run, servers)

    assert [unit.restarts for unit in units] == [0, 1, 0]


def test_repeated_runs_keep_the_way_back(tmp_path):
    (path := tmp_path / "magnetar").write_text("old")

    for _ in range(2):
        program.link(path)
        assert path.readlink() == program.own_program()
    for _ in range(2):
        program.unlink(path)
        assert path.read_text() == "old"
