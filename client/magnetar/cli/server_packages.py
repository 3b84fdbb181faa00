"""Makes the server packages importable, for the commands of servers only.

These packages have generic names (`broker`, `metadata`, `server`) that applications also use for
their own modules. They are therefore installed in a folder inside `magnetar`, and only a process
that needs such a command puts that folder on its import path. In a source checkout, the packages
are in the repository's root.
"""

import os
import re
import shlex
import sys
from importlib.metadata import PackageNotFoundError, requires, version
from pathlib import Path
from types import ModuleType
from typing import Final

from magnetar.errors import NotSupported

SERVER_PACKAGES: Final = (
    "serverlib",
    "metadata",
    "ledger",
    "bookie",
    "tenants",
    "broker",
    "server",
)
INSTALLED: Final = "_server"
"""The folder inside `magnetar` into which `setup.py` puts the server packages."""

_PACKAGE: Final = Path(__file__).resolve().parents[1]
FOLDER: Final = _PACKAGE / INSTALLED if (_PACKAGE / INSTALLED).is_dir() else _PACKAGE.parents[1]
_FOR_SERVERS: Final = re.compile(r"""extra == ["']server["']""")
_REFUSAL: Final = "==0+"
"""Marks the requirement that only stops an installation on a Python that is too new."""


def load_server_packages() -> None:
    """Make `SERVER_PACKAGES` importable in this process and its children."""
    for name, module in list(sys.modules.items()):
        # Evict another module of the same name. Whoever imported it keeps its reference.
        if name.partition(".")[0] in SERVER_PACKAGES and not _is_ours(module):
            del sys.modules[name]
    if sys.path[:1] != [str(FOLDER)]:
        sys.path.insert(0, str(FOLDER))
    inherited = os.environ.get("PYTHONPATH", "")
    if inherited.partition(os.pathsep)[0] != str(FOLDER):
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (str(FOLDER), inherited)))


def require_libraries(*names: str) -> None:
    """Raise `NotSupported` unless the named server libraries are installed.

    If no names are given, all server libraries are checked.
    """
    missing = [text for text in missing_libraries() if not names or _name_in(text) in names]
    if sys.version_info >= (3, 15) and "rocksdict" in map(_name_in, missing):
        raise NotSupported(
            "the servers need rocksdict, which has no build for Python 3.15 or newer; install"
            " magnetar[server] with Python 3.14"
        )
    if missing:
        command = shlex.join([sys.executable, "-m", "pip", "install", *missing])
        raise NotSupported(f"the server libraries are not installed; to add them, run: {command}")


def missing_libraries() -> list[str]:
    """Return the requirements of the `server` extra that are not installed, in pip's syntax."""
    try:
        requirements = requires("magnetar") or []
    except PackageNotFoundError:  # run from a source tree, so assume that they are there
        return []
    wanted = [text.partition(";")[0].strip() for text in requirements if _FOR_SERVERS.search(text)]
    installable = [text for text in wanted if _REFUSAL not in text]
    return [text for text in installable if not _is_installed(_name_in(text))]


def _name_in(requirement: str) -> str:
    return re.split(r"[^\w.-]", requirement)[0]


def _is_installed(distribution: str) -> bool:
    try:
        version(distribution)
    except PackageNotFoundError:
        return False
    return True


def _is_ours(module: ModuleType) -> bool:
    places = [*getattr(module, "__path__", ()), getattr(module, "__file__", None) or ""]
    return Path(places[0]).is_relative_to(FOLDER)
