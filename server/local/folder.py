"""The folder that has a local cluster's layout, data, logs and pid files."""

import fcntl
import json
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

from magnetar.cluster_names import cluster_names
from magnetar.errors import InvalidArgument, ResourceNotFound
from magnetar.runtime.file_sync import make_folder
from magnetar.runtime.small_files import is_present
from server.local.commands import Server
from server.local.layout import Layout
from serverlib.runtime.file_disk import write_durably

LAYOUT_FILE: Final = "local-cluster.json"
VERSION: Final = 1


def user_folder(variable: str, default: str) -> Path:
    """Return Magnetar's folder in one of the XDG base directories."""
    return Path(os.environ.get(variable) or Path.home() / default, "magnetar").absolute()


def _home() -> Path:
    return user_folder("XDG_DATA_HOME", ".local/share") / "local"


def all_layouts() -> dict[str, Layout]:
    """Return the readable layouts of this user's clusters, by name."""
    layouts = {}
    for file in sorted(_home().glob(f"*/{LAYOUT_FILE}")):
        with suppress(InvalidArgument, ResourceNotFound):
            layouts[file.parent.name] = Folder(file.parent.name).read()
    return layouts


@contextmanager
def exclusive(say: Callable[[str], None]) -> Iterator[int]:
    """Keep other changes out, and yield the descriptor of the lock.

    One lock covers all clusters, because they share the ports, the jars and the contexts file.
    """
    make_folder(_home(), 0o700)
    with (_home() / ".lock").open("ab") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say("waiting for another `magnetar local` command")
            fcntl.flock(file, fcntl.LOCK_EX)
        yield file.fileno()


class Folder:
    """The folder of the cluster with this name, which may not exist yet."""

    def __init__(self, name: str) -> None:
        cluster_names([name])
        self.name = name
        self.path = _home() / name
        self._file = self.path / LAYOUT_FILE
        self._draft = self.path / f"{LAYOUT_FILE}.new"

    def log(self, server: str) -> Path:
        return self.path / f"{server}.log"

    def pid_file(self, server: str) -> Path:
        return self.path / f"{server}.pid"

    def has_cluster(self) -> bool:
        """Raises InvalidArgument if the folder has something else."""
        if is_present(self._file):
            return True
        if is_present(self.path) and set(self.path.iterdir()) - {self._draft}:
            raise InvalidArgument(
                f"{self.path} is not empty and is no local cluster; choose another --name"
            )
        return False

    def read(self) -> Layout:
        """Raises ResourceNotFound or InvalidArgument."""
        if not self.has_cluster():
            others = ", ".join(all_layouts())
            raise ResourceNotFound(
                f"there is no local cluster {self.name!r}; `magnetar local start` creates one"
                + (f", and --name selects one of: {others}" if others else "")
            )
        with suppress(KeyError, TypeError, ValueError):
            stored = dict(json.loads(self._file.read_bytes()))
            servers = [Server(**server) for server in stored.pop("servers")]
            if stored.pop("version") == VERSION and servers:
                return Layout(servers, **stored)
        raise InvalidArgument(
            f"{self._file} is no layout of version {VERSION}; correct it, or choose another --name"
        )

    def write(self, layout: Layout) -> None:
        stored = {"version": VERSION, **asdict(layout)}
        write_durably(self._file, json.dumps(stored, indent=2).encode())

    def delete(self) -> None:
        """Delete what the cluster has written, and the folder if nothing else is in it."""
        for server in self.read().servers:
            self.delete_server(server.name)
        self._draft.unlink(missing_ok=True)
        self._file.unlink()  # last, so that an interrupted purge can be repeated
        with suppress(OSError):
            self.path.rmdir()

    def delete_server(self, name: str) -> None:
        for entry in self.path.iterdir():
            if entry not in (self.path / name, self.log(name), self.pid_file(name)):
                continue
            if entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry)
            else:
                entry.unlink()
