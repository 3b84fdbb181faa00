"""Keeps local clusters, their contexts and their downloads in the test's folder."""

import pytest

from server.local import detached


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Yield the folder of all clusters, and kill their servers afterwards."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "my data"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("MAGNETAR_CONTEXTS_FILE", str(tmp_path / "contexts.json"))
    monkeypatch.setenv("MAVEN_REPOSITORY", (tmp_path / "mirror").as_uri())
    for variable in "MAGNETAR_SERVICE_URL", "MAGNETAR_CONTEXT", "MAGNETAR_LOCAL_NAME":
        monkeypatch.delenv(variable, raising=False)
    folder = tmp_path / "my data/magnetar/local"
    yield folder
    detached.kill(list(folder.glob("*/*.pid")))
