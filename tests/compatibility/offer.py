"""Prints the public interface of this tree: names, commands, settings, routes and metrics.

    python -m tests.compatibility.offer > offer.json

Later versions are tested against the file that a release has written.
"""

from __future__ import annotations

import asyncio
import enum
import importlib
import inspect
import json
import pkgutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import magnetar.admin
from broker.protocols.http.rest.routes import ROUTES
from server.configuration import PROCESSES
from tests.compatibility.metrics import metrics

MODULES = (
    "magnetar",
    "magnetar.sync",
    "magnetar.errors",
    "magnetar.identity",
    "magnetar.tracing",
    "magnetar.authorization",
    "magnetar.many_topics.multi_topic_reader",
    "magnetar.mqtt_filters",
    "magnetar.request_id",
    "magnetar.schema",
    "magnetar.schema_info",
    "magnetar.testing",
)
INTERNAL_TO_ADMIN = (
    "any_broker",
    "backlog_rows",
    "codec",
    "methods",
    "policy_text",
    "topology_pages",
    "transport",
)
"""Every other module of `magnetar.admin` is public, so a new subject cannot be forgotten."""
SPECIAL = ("__init__", "__aenter__", "__enter__", "__aiter__", "__iter__", "__await__")


def admin_modules() -> list[str]:
    return [
        f"magnetar.admin.{module.name}"
        for module in pkgutil.iter_modules(magnetar.admin.__path__)
        if module.name not in INTERNAL_TO_ADMIN
    ]


def python_names() -> dict[str, Any]:
    """Return each public name with its parameters or base classes, or with None."""
    found: dict[str, Any] = {}
    for path in (*MODULES, *admin_modules()):
        module = importlib.import_module(path)
        names = getattr(module, "__all__", None) or [
            name
            for name, value in vars(module).items()
            if not name.startswith("_") and getattr(value, "__module__", None) == path
        ]
        for name in names:
            value = getattr(module, name)
            if inspect.isclass(value):
                found[f"{path}.{name}"] = _bases(value)
                found |= {f"{path}.{name}.{member}": shape for member, shape in _members(value)}
            elif callable(value):
                found[f"{path}.{name}"] = _parameters(value)
    return found


def _bases(value: type) -> list[str]:
    """Return the public Magnetar base classes, which programs may catch or check for."""
    return sorted(
        base.__name__
        for base in value.__mro__[1:]
        if base.__module__.startswith("magnetar") and not base.__name__.startswith("_")
    )


def _members(value: type) -> Iterator[tuple[str, Any]]:
    if issubclass(value, enum.Enum):
        yield from ((member, None) for member in value.__members__)
        return
    yield from ((field, None) for field in getattr(value, "__dataclass_fields__", {}))
    for name in dir(value):
        if (name.startswith("_") and name not in SPECIAL) or hasattr(object, name) != (
            name == "__init__"
        ):
            continue
        member = inspect.getattr_static(value, name)
        if isinstance(member, classmethod | staticmethod):
            member = member.__func__
        if inspect.isfunction(member):
            yield name, _parameters(member)
        elif not name.startswith("_"):
            yield name, None


def _parameters(function: Any) -> list[list[Any]]:
    """Return the name and kind of each parameter, and whether it is required."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return []
    return [[one.name, one.kind.name, one.default is one.empty] for one in parameters]


def commands() -> dict[str, Any]:
    """Return each command with its options and arguments."""
    import typer

    from magnetar.cli.app import app

    found: dict[str, Any] = {}

    def walk(path: str, command: Any) -> None:
        found[path] = {
            "options": sorted(
                flag
                for one in command.params
                if one.param_type_name == "option"
                for flag in (*one.opts, *one.secondary_opts)
            ),
            "arguments": [
                [one.name, one.required]
                for one in command.params
                if one.param_type_name == "argument"
            ],
            "switches": sorted(
                flag
                for one in command.params
                if one.param_type_name == "option" and one.is_flag
                for flag in one.opts
            ),
        }
        for name, part in getattr(command, "commands", {}).items():
            walk(f"{path} {name}", part)

    walk("magnetar", typer.main.get_command(app))
    return found


def settings() -> dict[str, Any]:
    """Return the default, minimum and maximum of each setting, by process."""
    return {
        process: {one.key: [one.default, one.minimum, one.maximum] for one in declared}
        for process, declared in PROCESSES.items()
    }


def routes() -> list[str]:
    return sorted(f"{one.method} {one.path}" for group in ROUTES.values() for one in group)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        offer = {
            "python": python_names(),
            "commands": commands(),
            "settings": settings(),
            "routes": routes(),
            "metrics": asyncio.run(metrics(Path(folder))),
        }
    print(json.dumps(offer, indent=0, sort_keys=True))
