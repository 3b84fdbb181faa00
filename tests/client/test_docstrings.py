"""The public SDK is documented, and its docstrings name the arguments that it takes."""

import inspect
import re
from typing import Any

import pytest

from tests.client.public_names import MODULES, public_objects

each_module = pytest.mark.parametrize("path", MODULES)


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
