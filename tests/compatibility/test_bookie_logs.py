"""A bookie opens the logs of every release, and the previous release opens those of this tree."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from server.local.commands import ROOT, tree_environment
from server.tools.log_scan import scan_folder
from tests.bookie import endless_writer
from tests.compatibility.mixed import PREVIOUS
from tests.releases import unpack

WRITER = """
import asyncio, sys
from pathlib import Path
from tests.bookie.endless_writer import write_for_ever
asyncio.run(write_for_ever(Path(sys.argv[1])))
"""
READER = """
import asyncio, sys
from pathlib import Path
from endless_writer import body, make
import bookie
from ledger.wire import ReadRequest

async def main():
    disk, index, storage = make(Path(sys.argv[1]))
    await storage.start()
    assert not storage.outcome.limbo and not storage.outcome.corrupt_entries
    count = 0
    while entries := (await storage.read(ReadRequest(1, count, 1000, 1 << 20))).entries:
        assert all(entry.body == body(entry.entry_id) for entry in entries)
        count += len(entries)
    await storage.stop()
    index.close()
    print(count, bookie.__file__)

asyncio.run(main())
"""


@pytest.mark.extended
@pytest.mark.parametrize("has_index", [True, False])
def test_the_previous_release_opens_the_log_of_a_killed_bookie(tmp_path: Path, has_index: bool):
    environment, data = unpack(PREVIOUS, tmp_path / "release"), tmp_path / "data"
    shutil.copy(endless_writer.__file__, tmp_path / "release")
    command = [sys.executable, "-c", WRITER, data]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT) as writer:
        for _ in range(5000):
            assert writer.stdout.readline()
        writer.kill()
        acknowledged = 5000 + writer.stdout.read().count(b"\n")
    assert len([*data.glob("log/log-*")]) > 2
    if not has_index:
        shutil.rmtree(data / "index")

    command = [sys.executable, "-c", READER, data]
    count, source = subprocess.check_output(command, env=tree_environment() | environment).split()

    assert Path(source.decode()).is_relative_to(tmp_path)
    assert int(count) >= acknowledged


@pytest.mark.parametrize("has_index", [True, False])
async def test_the_log_of_each_release_survives_crashes_of_this_one(release: Path, has_index: bool):
    folder = release / "data/bookie"
    before = await scan_folder(folder)

    for _ in range(2):
        if not has_index:
            shutil.rmtree(folder / "index")
        disk, index, storage = endless_writer.make(folder)
        await storage.start()
        assert not storage.outcome.limbo
        storage.kill()
        for resource in (storage.files, index, disk):
            resource.close()

    after = await scan_folder(folder)
    assert before.ledgers
    assert (after.damaged, after.torn, after.ledgers) == ([], [], before.ledgers)
