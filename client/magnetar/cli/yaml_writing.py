"""Writes YAML in which readers of both YAML 1.1 and YAML 1.2 take each text for a text."""

import re
from typing import Any, Final

_NOT_TEXT: Final = re.compile(r"[-+.0-9][-+.0-9eEo]*|[yYnN]")
"""What PyYAML would not quote: the numbers of YAML 1.2, such as `1e3`, and two booleans of 1.1."""


def quoting_dumper(base: type) -> Any:
    """Return a new subclass of one of PyYAML's dumpers."""
    dumper: Any = type("Dumper", (base,), {})
    dumper.add_representer(str, _text_node)
    return dumper


def _text_node(dumper: Any, text: str) -> Any:
    style = None if text.isprintable() else '"'
    if _NOT_TEXT.fullmatch(text):
        style = "'"
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)
