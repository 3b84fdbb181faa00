"""Fixtures for the archive of each release, and for the metrics of the current tree."""

import asyncio
import tarfile
from pathlib import Path

import pytest

from tests.compatibility.metrics import metrics

HERE = Path(__file__).parent
RELEASES = tuple(sorted(path.name.removesuffix(".tar.xz") for path in HERE.glob("*.tar.xz")))
SINCE_0_2 = pytest.mark.parametrize("release", RELEASES[1:], indirect=True)
"""A mark for tests of data that only the archives from 0.2.0 on contain."""
SINCE_0_3 = pytest.mark.parametrize("release", RELEASES[2:], indirect=True)


@pytest.fixture(params=RELEASES)
def release(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Unpack a release's `data`, `expected.json`, `sites` and `protocols`."""
    return unpack(request.param, tmp_path)


def unpack(name: str, folder: Path) -> Path:
    with tarfile.open(HERE / f"{name}.tar.xz") as archive:
        archive.extractall(folder)
    return folder


@pytest.fixture(scope="session")
def cluster_metrics(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """Return the metrics of a running cluster, with the names of their labels."""
    return asyncio.run(metrics(tmp_path_factory.mktemp("cluster")))
