"""The failing device behaves like a drive with a bad sector."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.failing_device import failing_device
from tests.support.waiting import eventually_blocking

pytestmark = pytest.mark.slow

MIB = 1 << 20


def test_only_the_chosen_place_is_unreadable_until_it_is_healed(tmp_path: Path) -> None:
    content = os.urandom(8 * MIB)
    with failing_device(tmp_path / "device") as device:
        file = device.path / "file"
        file.write_bytes(content)

        device.fail(file, 4 * MIB)

        with file.open("rb", buffering=0) as opened:
            with pytest.raises(OSError, match="Input/output error"):
                os.pread(opened.fileno(), 1, 4 * MIB)
            assert os.pread(opened.fileno(), MIB, 7 * MIB) == content[7 * MIB :]
        assert device.failed_reads > 0
        device.heal()
        assert file.read_bytes() == content
    assert str(tmp_path) not in Path("/proc/mounts").read_text()


def test_an_inode_and_the_entries_of_a_folder_can_fail(tmp_path: Path) -> None:
    with failing_device(tmp_path / "device") as device:
        bad, good, folder = (device.path / name for name in ("bad", "good", "folder"))
        bad.touch()
        good.touch()
        folder.mkdir()

        device.fail_entries(folder)
        device.fail_inode(bad)

        for look in (bad.stat, (folder / "file").stat):
            with pytest.raises(OSError, match="Input/output error"):
                look()
        assert good.exists()
        device.heal()
        assert bad.exists()


def test_a_killed_test_leaves_no_mount(tmp_path: Path) -> None:
    with failing_device(tmp_path / "supported"):
        pass
    program = f"""
import os, pathlib, tests.failing_device
with tests.failing_device.failing_device(pathlib.Path("{tmp_path}/killed")):
    os._exit(0)
"""

    subprocess.run([sys.executable, "-c", program], check=True)

    eventually_blocking(lambda: str(tmp_path) not in Path("/proc/mounts").read_text())
