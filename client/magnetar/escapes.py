"""Makes control characters visible, so that a user's text cannot disturb a terminal or a page."""

import re
from typing import Final

_CONTROLS: Final = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069"
"""The characters to escape, as the content of a regular expression's character class.

They are the control characters other than tab and newline, the Unicode line separators, and the
text direction overrides.
"""
_IN_TEXT: Final = re.compile(f"[{_CONTROLS}]")
_IN_VALUE: Final = re.compile(rf"[\t\n{_CONTROLS}]")


def escaped(value: str) -> str:
    """Return a name or value as one line, with control characters as Python escapes."""
    return _IN_VALUE.sub(_escape, value)


def escaped_text(text: str) -> str:
    """Escape control characters like `escaped`, but keep newlines and tabs."""
    return _IN_TEXT.sub(_escape, text)


def _escape(found: re.Match[str]) -> str:
    return found[0].encode("unicode_escape").decode()
