"""Keeps modules that were moved or renamed importable under their old paths."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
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
        new_path = _NEW_PATHS.get(name)
        return None if new_path is None else ModuleSpec(name, _AliasLoader(new_path))


def install_legacy_imports() -> None:
    """Make the old paths of moved modules importable.

    The import finder is added at the end of `sys.meta_path`, so Python consults it only for modules
    that no other finder has found.
    """
    sys.meta_path.append(_LegacyFinder())
