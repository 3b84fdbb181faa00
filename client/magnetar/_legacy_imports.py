"""Keeps modules that were moved or renamed importable under their old paths."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec, module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Final

_PACKAGES: Final = {
    "cli.messaging": (
        "consume",
        "dlq",
        "load",
        "perf",
        "produce",
        "pull",
        "read",
        "received",
        "request",
        "subscribing",
    ),
    "cli.parsing": ("places", "times"),
    "concurrency": ("closable", "together", "waiters"),
    "handlers": ("handling", "inbox", "listener", "listeners", "requests"),
    "links": ("attempts", "backoff", "connection", "owner_calls", "service_url", "topic_watch"),
    "many_topics": (
        "merged_receive",
        "multi_topic_consumer",
        "multi_topic_reader",
        "topic_choice",
        "topic_members",
    ),
    "receiving": (
        "acknowledgement_timeouts",
        "acknowledgements",
        "consumer",
        "consumer_link",
        "consumer_options",
        "consuming",
        "failed_keys",
        "intercepted_consumer",
        "keyed_queue",
        "negative_acknowledgements",
        "picked_view",
        "pull",
        "pull_log",
        "reader",
        "receive_queue",
    ),
    "sending": (
        "batch",
        "intercepted_producer",
        "partitioned_producer",
        "partitioned_tickets",
        "producer",
        "producer_cache",
        "producer_core",
        "routing",
        "send_options",
        "ticket",
        "topic_schedule",
    ),
}
_RENAMED: Final = {
    "magnetar.key_lanes": "magnetar.handlers.key_queues",
    "magnetar.handlers.key_lanes": "magnetar.handlers.key_queues",
}
_IN_SERVERLIB: Final = {
    f"magnetar.runtime.{module}": f"runtime.{module}"
    for module in (
        "file_disk",
        "folder_store",
        "log_throttle",
        "object_store",
        "ports",
        "s3_keys",
        "s3_store",
        "tcp",
        "tls",
        "tls_server",
    )
}
_NEW_PATHS: Final = _RENAMED | {
    ".".join(["magnetar", *package.split(".")[:-1], module]): f"magnetar.{package}.{module}"
    for package, modules in _PACKAGES.items()
    for module in modules
}


class _AliasLoader(Loader):
    """An import loader that returns the moved module itself when its old path is imported.

    Executing the module again would create a second copy of each class.
    """

    def __init__(self, new_path: str) -> None:
        self._module = import_module(new_path)
        self._spec = self._module.__spec__

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return self._module

    def exec_module(self, module: ModuleType) -> None:
        module.__spec__ = self._spec  # the import system replaced it with the alias's spec


class _LegacyFinder(MetaPathFinder):
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name in _IN_SERVERLIB:
            return ModuleSpec(name, _AliasLoader(f"{_load_serverlib()}.{_IN_SERVERLIB[name]}"))
        new_path = _NEW_PATHS.get(name)
        return None if new_path is None else ModuleSpec(name, _AliasLoader(new_path))


def _load_serverlib() -> str:
    """Import `serverlib` without putting the other server packages on an application's path.

    Return the name under which it is imported, which differs if the application has its own
    `serverlib`. The moved modules therefore import each other by relative names.
    """
    from magnetar.cli.server_packages import FOLDER

    file = FOLDER / "serverlib" / "__init__.py"
    name = "serverlib" if _is_free_for("serverlib", file) else "magnetar._serverlib"
    if name not in sys.modules:
        spec = spec_from_file_location(name, file)
        assert spec is not None and spec.loader is not None
        sys.modules[name] = module_from_spec(spec)
        spec.loader.exec_module(sys.modules[name])
    return name


def _is_free_for(name: str, file: Path) -> bool:
    """Return whether importing the name finds either this file or nothing."""
    if name in sys.modules:
        found = getattr(sys.modules[name], "__file__", None)
    elif (spec := find_spec(name)) is not None:
        found = spec.origin
    else:
        return True
    return found is not None and Path(found).resolve() == file


def install_legacy_imports() -> None:
    """Make the old paths of moved modules importable.

    The import finder is added at the end of `sys.meta_path`, so Python consults it only for modules
    that no other finder has found.
    """
    sys.meta_path.append(_LegacyFinder())
