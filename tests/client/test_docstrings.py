"""The public SDK is documented, and its docstrings name the arguments that it takes."""

import importlib
import inspect
import re
from collections.abc import Iterator
from typing import Any

import pytest

MODULES = (
    "magnetar",
    "magnetar.sync",
    "magnetar.errors",
    "magnetar.identity",
    "magnetar.schema",
    "magnetar.testing",
    "magnetar.tracing",
    "magnetar.authentication",
    "magnetar.admin.access",
    "magnetar.admin.admin",
    "magnetar.admin.cluster",
    "magnetar.admin.clusters",
    "magnetar.admin.exchange_values",
    "magnetar.admin.exchanges",
    "magnetar.admin.queues",
    "magnetar.admin.ledgers",
    "magnetar.admin.messages",
    "magnetar.admin.permissions",
    "magnetar.admin.acls",
    "magnetar.admin.connections",
    "magnetar.admin.connection_values",
    "magnetar.admin.devices",
    "magnetar.admin.device_values",
    "magnetar.admin.schedule",
    "magnetar.admin.schedule_values",
    "magnetar.admin.subscriptions",
    "magnetar.admin.sync",
    "magnetar.admin.tenants",
    "magnetar.admin.topic_values",
    "magnetar.admin.topics",
    "magnetar.admin.users",
    "magnetar.admin.values",
)
"""A module's public names are its `__all__`, or else the classes and functions that it defines."""

each_module = pytest.mark.parametrize("path", MODULES)


def public_objects(path: str) -> Iterator[tuple[str, Any]]:
    """Yield the module's public functions and classes, with their methods and properties."""
    module = importlib.import_module(path)
    names = getattr(module, "__all__", None) or [
        name
        for name, value in vars(module).items()
        if not name.startswith("_") and getattr(value, "__module__", None) == path
    ]
    for name in names:
        value = getattr(module, name)
        if inspect.isclass(value) or inspect.isfunction(value):
            yield name, value
        if inspect.isclass(value):
            yield from ((f"{name}.{member}", found) for member, found in public_members(value))


def public_members(kind: type) -> Iterator[tuple[str, Any]]:
    """Yield the class's methods and properties, including those it inherits from our classes."""
    ours = [base for base in kind.__mro__ if base.__module__.startswith("magnetar")]
    for name in sorted({name for base in ours for name in vars(base) if name[0] != "_"}):
        member = inspect.getattr_static(kind, name)
        if isinstance(member, classmethod | staticmethod):
            member = member.__func__
        if inspect.isfunction(member) or isinstance(member, property):
            yield name, member


def docstring(value: Any) -> str:
    """Return what `help` shows. A method may inherit its docstring, but a class may not."""
    if not inspect.isclass(value):
        return inspect.getdoc(value) or ""
    text = inspect.cleandoc(value.__doc__ or "")
    return "" if text.startswith(f"{value.__name__}(") else text  # generated for a dataclass


def documented_arguments(text: str) -> list[str] | None:
    """Return the names in the `Args:` section, or None if there is no such section."""
    section = re.search(r"^Args:\n((?: {4}.*\n?|\n)+)", text, re.MULTILINE)
    return None if section is None else re.findall(r"^ {4}\**(\w+):", section[1], re.MULTILINE)


def parameters(value: Any) -> list[str]:
    return [name for name in inspect.signature(value).parameters if name not in ("self", "cls")]


@each_module
def test_everything_public_has_a_docstring(path: str) -> None:
    found = dict(public_objects(path))

    assert found
    assert [name for name, value in found.items() if not docstring(value)] == []


@each_module
def test_args_sections_name_exactly_the_parameters(path: str) -> None:
    wrong = {
        name: (documented, parameters(value))
        for name, value in public_objects(path)
        if (documented := documented_arguments(docstring(value))) is not None
        and documented != parameters(value)
    }

    assert wrong == {}


def test_an_args_section_ends_at_the_next_section() -> None:
    text = "Do it.\n\nArgs:\n    a: One.\n        note: more.\n    **b: Two.\n\nRaises:\n    E: No."

    assert documented_arguments(text) == ["a", "b"]
    assert documented_arguments("Do it.") is None
