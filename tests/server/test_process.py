"""The work of a server process around starting and stopping its parts."""

import logging
import resource
from pathlib import Path

import pytest

from bookie.identity import COOKIE_NAME, Cookie
from metadata.embedded.store import EmbeddedStore
from server.process import raise_file_limit
from server.storage_parts import _bookie_id
from tests.bookie.memory_disk import MemoryDisk


def test_all_descriptors_are_taken_and_few_errors_are_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    taken: list[tuple[int, int]] = []
    with pytest.MonkeyPatch.context() as patched, caplog.at_level(logging.WARNING):
        patched.setattr(resource, "getrlimit", lambda _what: (1024, 4096))
        patched.setattr(resource, "setrlimit", lambda _what, limits: taken.append(limits))
        raise_file_limit()
        assert taken == [(4096, 4096)]
        assert "may open 4096 files only" in caplog.text
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == (soft, hard)


def test_a_refused_limit_of_open_files_is_tried_lower(monkeypatch: pytest.MonkeyPatch) -> None:
    unlimited, taken = 2**63 - 1, []

    def set_limit(_what: int, limits: tuple[int, int]) -> None:
        if limits[0] > 30_000:
            raise ValueError("current limit exceeds maximum limit")
        taken.append(limits)

    monkeypatch.setattr(resource, "getrlimit", lambda _what: (256, unlimited))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    raise_file_limit()

    assert taken == [(24_576, unlimited)]


async def test_a_name_lost_in_a_power_cut_is_found_on_the_disk(tmp_path: Path) -> None:
    disk, store = MemoryDisk(), EmbeddedStore.open(None).open_session()
    drawn = await _bookie_id(tmp_path, disk, store)
    assert await _bookie_id(tmp_path, disk, store) == drawn
    await disk.replace(COOKIE_NAME, Cookie(drawn, "c1", "i1").encode())
    (tmp_path / "bookie-id").write_bytes(b"")
    assert await _bookie_id(tmp_path, disk, store) == drawn
    (tmp_path / "bookie-id").unlink()
    assert await _bookie_id(tmp_path, disk, store) == drawn
