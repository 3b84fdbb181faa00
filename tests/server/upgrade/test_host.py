"""An upgrade ends at a server that does not come back, and can be undone."""

import asyncio
import os
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

from magnetar import __version__
from magnetar.errors import InvalidArgument, OperationTimeout, RequestFailed
from metadata import paths
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.levels import GONE_S, LEVEL, MINIMUM_RELEASE
from metadata.records import encode_record
from server.upgrade import program
from server.upgrade.host import Upgrade
from server.upgrade.start_check import Server
from tests.server.upgrade.served import ANY_PORT, cluster

PREVIOUS = f"{MINIMUM_RELEASE}.0"


@dataclass
class FailingUnit:
    name: str
    program: Path
    is_stopped: bool = False
    restarts: int = 0
    process: int = 0

    def pid(self):
        return self.process

    def restart(self):
        self.restarts += 1


def bookie(url, name):
    options = {"metadata": url, "tls_certificate": "", "tls_key": "", "tls_trust_certs": ""}
    return Server("bookie", name, options)


async def test_no_unit_is_restarted_after_one_that_has_ended(tmp_path):
    (path := tmp_path / "magnetar").write_text("old")
    units = [FailingUnit("stopped", path, True), FailingUnit("a", path), FailingUnit("b", path)]
    async with cluster(tmp_path) as (url, _):
        servers = [(unit, bookie(url, unit.name)) for unit in units]

        with pytest.raises(RequestFailed, match="a has ended; `journalctl -u a`"):
            await asyncio.to_thread(Upgrade(print, timeout_s=60).run, servers)

    assert [unit.restarts for unit in units] == [0, 1, 0]


async def test_a_forced_upgrade_waits_for_its_turn(tmp_path, monkeypatch):
    (path := tmp_path / "magnetar").write_text("old")
    unit = FailingUnit("a", path, process=os.getpid())
    monkeypatch.setattr(program, "runs_own_program", lambda _: False)
    async with cluster(tmp_path) as (url, store):
        await store.create(paths.RUNNING_UPGRADE, encode_record({"host": "other"}), ephemeral=True)

        with pytest.raises(OperationTimeout, match="the upgrade of other is restarting"):
            await asyncio.to_thread(Upgrade(print, 0, force=True).run, [(unit, bookie(url, "a"))])

    assert unit.restarts == 0


@pytest.mark.parametrize(
    ("previous", "minimum", "level", "gone_s", "force", "is_undone"),
    [
        (PREVIOUS, LEVEL - 1, LEVEL, GONE_S + 1, False, False),
        (PREVIOUS, LEVEL - 1, LEVEL, None, False, False),  # after a full stop
        (PREVIOUS, LEVEL - 1, LEVEL, GONE_S + 1, True, True),
        (PREVIOUS, LEVEL - 1, LEVEL, 1, False, True),
        (PREVIOUS, LEVEL - 1, LEVEL - 1, None, False, True),
        (PREVIOUS, LEVEL, LEVEL, None, False, True),  # this release has no new format
        (__version__, LEVEL - 1, LEVEL, GONE_S + 1, False, True),
    ],
)
async def test_no_host_goes_back_to_a_release_that_lacks_the_formats_in_use(
    tmp_path, monkeypatch, previous, minimum, level, gone_s, force, is_undone
):
    monkeypatch.setattr("metadata.held_level.MINIMUM", minimum)
    (path := tmp_path / "magnetar").write_text(f"#!/bin/sh\necho magnetar {previous}\n")
    path.chmod(0o755)
    program.link(path)
    async with cluster(tmp_path) as (url, store):
        await BrokerRepository(store).register(BrokerRegistration("b", "", ANY_PORT, level=level))
        if gone_s is not None:
            hold = {"level": minimum, "gone_ms": int((time.time() - gone_s) * 1000)}
            await store.create(paths.HELD_LEVEL, encode_record(hold))
        undo = Upgrade(print, 0, undo=True, force=force).run
        run = asyncio.to_thread(undo, [(FailingUnit("a", path, True), bookie(url, "a"))])

        if is_undone:
            await run
        else:
            with pytest.raises(InvalidArgument, match=f"format level {LEVEL} has started"):
                await run

    assert path.is_symlink() != is_undone


def test_a_release_that_was_installed_over_the_running_one_is_refused():
    with pytest.raises(InvalidArgument, match="new virtual environment"):
        program.link(program.own_program())


def test_repeated_runs_keep_the_way_back(tmp_path):
    (path := tmp_path / "magnetar").write_text("old")

    for _ in range(2):
        program.link(path)
        assert path.readlink() == program.own_program()
    for _ in range(2):
        program.unlink(path)
        assert path.read_text() == "old"
