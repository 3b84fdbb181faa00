"""Reads the definitions file that RabbitMQ exports."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeVar

from magnetar.abridge import quoted
from magnetar.admin.exchange_values import (
    EXCHANGE_ARGUMENTS,
    QUEUE_ARGUMENTS,
    BindingInfo,
    ExchangeInfo,
    QueueInfo,
)
from magnetar.errors import InvalidArgument
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT

MAX_FILE_BYTES: Final = 64 << 20
TYPES: Final = ("direct", "fanout", "topic", "headers", "x-delayed-message")
BUILT_IN: Final = ("", "amq.direct", "amq.fanout", "amq.topic", "amq.headers", "amq.match")
_IMPORTED: Final = ("vhosts", "exchanges", "queues", "bindings")
_KINDS: Final = {str: "text", bool: "true or false", dict: "an object", list: "a list"}
_Value = TypeVar("_Value")


@dataclass
class Topology:
    """What is imported into one namespace."""

    exchanges: list[ExchangeInfo] = field(default_factory=list)
    queues: list[QueueInfo] = field(default_factory=list)
    bindings: list[BindingInfo] = field(default_factory=list)


@dataclass
class Definitions:
    """The topologies in RabbitMQ's definitions file, and descriptions of what is not imported."""

    namespaces: dict[str, Topology] = field(default_factory=dict)
    left_out: list[str] = field(default_factory=list)


def read_definitions(file: Path, vhosts: Iterable[str]) -> Definitions:
    """`vhosts` have the form NAME=TENANT/NAMESPACE. Raises InvalidArgument."""
    try:
        with file.open("rb") as opened:
            content = opened.read(MAX_FILE_BYTES + 1)
        if len(content) > MAX_FILE_BYTES:
            raise InvalidArgument(f"{file} has over 64 MiB; export one virtual host at a time")
        document = json.loads(content, object_pairs_hook=_unique)  # detects UTF-16 and a BOM
    except (OSError, ValueError, RecursionError) as error:
        raise InvalidArgument(f"cannot read {file} as JSON: {error}") from None
    if not isinstance(document, dict) or not any(name in document for name in _IMPORTED):
        raise InvalidArgument(
            f"{file} has no definitions; create it with `rabbitmqctl export_definitions`"
        )
    return _Reader(document, vhosts).read()


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, value in pairs:
        if found.setdefault(name, value) != value:
            raise ValueError(f"an object has two values for {quoted(name)}")
    return found


@dataclass
class _Entry:
    where: str
    fields: dict[str, Any]

    def get(self, name: str, kind: type[_Value], default: _Value | None = None) -> _Value:
        value = self.fields.get(name)
        if value is None or (kind is dict and value == []):  # Erlang's empty table
            value = default
        if not isinstance(value, kind):
            raise InvalidArgument(
                f"{self.where}: {name} must be {_KINDS[kind]}, not {quoted(value)}"
            )
        if isinstance(value, str) and value.encode(errors="replace").decode() != value:
            raise InvalidArgument(f"{self.where}: {name} is not valid Unicode")
        return value


class _Reader:
    def __init__(self, document: dict[str, Any], vhosts: Iterable[str]) -> None:
        self._document = document
        self._found = Definitions()
        self._chosen: dict[str, str] = {}
        for pair in vhosts:
            name, equals, namespace = pair.rpartition("=")
            if not equals:
                raise InvalidArgument(f"invalid --vhost {quoted(pair)}; give NAME=TENANT/NAMESPACE")
            self._chosen[name] = namespace
        self._hosts: dict[str, Topology | None] = {}
        self._skipped: set[tuple[str, str, str]] = set()

    def read(self) -> Definitions:
        for entry in self._entries("vhosts"):
            self._topology(entry.get("name", str))
        for section, add in (
            ("exchanges", self._exchange),
            ("queues", self._queue),
            ("bindings", self._binding),
        ):
            for entry in self._entries(section):
                host = entry.get("vhost", str, "/")  # the export of one virtual host has none
                if (topology := self._topology(host)) is not None:
                    add(entry, host, topology)
        for host, topology in self._hosts.items():
            if topology is not None:
                self._found.left_out += self._discarded(host, topology)
        if unused := sorted(self._chosen.keys() - self._hosts.keys()):
            raise InvalidArgument(f"the file has no virtual host {quoted(unused[0])}; fix --vhost")
        for section, items in self._document.items():
            if section not in _IMPORTED and isinstance(items, list | dict):
                self._found.left_out += (_described(section, one) for one in items)
        return self._found

    def _entries(self, section: str) -> Iterator[_Entry]:
        for index, fields in enumerate(_Entry("the file", self._document).get(section, list, [])):
            if not isinstance(fields, dict):
                raise InvalidArgument(f"{section}[{index}] must be an object, not {quoted(fields)}")
            yield _Entry(f"{section}[{index}]", fields)

    def _topology(self, host: str) -> Topology | None:
        if host not in self._hosts:
            name = self._chosen.get(host, host.removeprefix("/") or DEFAULT_NAMESPACE)
            namespace = name if "/" in name else f"{DEFAULT_TENANT}/{name}"
            if not name:
                self._hosts[host] = None
                self._found.left_out.append(f"virtual host {quoted(host)}, with all its content")
            elif namespace in self._found.namespaces:
                raise InvalidArgument(
                    f"two virtual hosts would become {namespace}; give {quoted(host)} another"
                    " namespace with --vhost"
                )
            else:
                self._hosts[host] = self._found.namespaces[namespace] = Topology()
        return self._hosts[host]

    def _skip(self, host: str, kind: str, name: str, why: str) -> None:
        self._skipped.add((host, kind, name))
        self._found.left_out.append(f"{kind} {quoted(name)} in {quoted(host)}: {why}")

    def _discarded(self, host: str, topology: Topology) -> Iterator[str]:
        """Describe the messages that would go to an exchange that is left out."""
        for what, argument, items in (
            ("unroutable messages of exchange", "alternate-exchange", topology.exchanges),
            ("dead letters of queue", "x-dead-letter-exchange", topology.queues),
        ):
            for item in items:
                target = item.arguments.get(argument)
                if isinstance(target, str) and (host, "exchange", target) in self._skipped:
                    yield (
                        f"{what} {quoted(item.name)} in {quoted(host)}: they are discarded,"
                        f" because exchange {quoted(target)} is left out"
                    )

    def _arguments(self, entry: _Entry, what: str, known: Iterable[str]) -> dict[str, Any]:
        arguments = {}
        for name, value in entry.get("arguments", dict, {}).items():
            if name in known and (name, value) != ("x-overflow", "reject-publish-dlx"):
                arguments[name] = value
                continue
            instead = ""
            if name == "x-overflow":
                arguments[name], instead = "reject-publish", "; reject-publish is used"
            self._found.left_out.append(
                f"argument {quoted(name)} = {quoted(value)} of {what}: not supported{instead}"
            )
        return arguments

    def _exchange(self, entry: _Entry, host: str, topology: Topology) -> None:
        name, kind = entry.get("name", str), entry.get("type", str)
        if name in BUILT_IN:
            return
        if name.startswith("amq."):
            self._skip(host, "exchange", name, "the name is reserved")
        elif kind not in TYPES:
            self._skip(host, "exchange", name, f"the type {quoted(kind)} is not supported")
        else:
            what = f"exchange {quoted(name)} in {quoted(host)}"
            topology.exchanges.append(
                ExchangeInfo(
                    name,
                    kind,
                    entry.get("durable", bool, True),
                    entry.get("auto_delete", bool, False),
                    entry.get("internal", bool, False),
                    self._arguments(entry, what, EXCHANGE_ARGUMENTS),
                )
            )

    def _queue(self, entry: _Entry, host: str, topology: Topology) -> None:
        name, durable = entry.get("name", str), entry.get("durable", bool, True)
        auto_delete = entry.get("auto_delete", bool, False)
        kind = entry.get("arguments", dict, {}).get("x-queue-type", entry.fields.get("type"))
        if name.startswith("amq.") or (auto_delete and not durable):
            self._skip(host, "queue", name, "it is temporary, and its client declares it again")
        elif kind == "stream":
            self._skip(host, "queue", name, "streams are not supported; use a topic")
        else:
            arguments = self._arguments(
                entry, f"queue {quoted(name)} in {quoted(host)}", QUEUE_ARGUMENTS
            )
            topology.queues.append(QueueInfo(name, durable, auto_delete, arguments))

    def _binding(self, entry: _Entry, host: str, topology: Topology) -> None:
        source, destination = entry.get("source", str), entry.get("destination", str)
        if (kind := entry.get("destination_type", str)) not in ("queue", "exchange"):
            raise InvalidArgument(
                f"{entry.where}: destination_type must be queue or exchange, not {quoted(kind)}"
            )
        key, arguments = entry.get("routing_key", str, ""), entry.get("arguments", dict, {})
        is_reserved = source.startswith("amq.") and source not in BUILT_IN
        if is_reserved or self._skipped & {(host, "exchange", source), (host, kind, destination)}:
            self._found.left_out.append(
                f"binding {quoted(key)} from {quoted(source)} to {quoted(destination)} in"
                f" {quoted(host)}: one of its ends is left out"
            )
        elif (source, kind, key) != ("", "queue", destination):  # every queue has that one
            topology.bindings.append(
                BindingInfo(source, destination, key, arguments, kind == "exchange")
            )


def _described(section: str, item: object) -> str:
    """Name an item without its values, which may be passwords."""
    if not isinstance(item, dict):
        return f"an item of {quoted(section)}"
    name, host = item.get("name", item.get("user", "")), item.get("vhost")
    return f"{section}: {quoted(name)}" + (f" in {quoted(host)}" if host else "")
