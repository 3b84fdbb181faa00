"""Modules that had no room of their own in 0.1 are still found under their old names."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

_ROOMS: Final = {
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
    "handlers": ("handling", "inbox", "key_lanes", "listener", "listeners", "requests"),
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
        "murmur3",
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
_HOMES: Final = {
    ".".join(["magnetar", *room.split(".")[:-1], module]): f"magnetar.{room}.{module}"
    for room, modules in _ROOMS.items()
    for module in modules
}


class _Same(Loader):
    """Gives the module that is meant, so that its classes exist once."""

    def __init__(self, home: str) -> None:
        self._module = import_module(home)
        self._spec = self._module.__spec__

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return self._module

    def exec_module(self, module: ModuleType) -> None:
        module.__spec__ = self._spec  # the import system put that of the old name there


class _LegacyFinder(MetaPathFinder):
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        home = _HOMES.get(name)
        return None if home is None else ModuleSpec(name, _Same(home))


def install_legacy_imports() -> None:
    """Asked after all other finders, so it costs nothing where the new names are used."""
    sys.meta_path.append(_LegacyFinder())
