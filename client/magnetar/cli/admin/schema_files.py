"""Reads a schema's file, and the files that a .proto file imports."""

import re
from pathlib import Path, PurePosixPath
from typing import Final

from magnetar.runtime.small_files import text_of

MAX_IMPORTS: Final = 100
_IMPORT: Final = re.compile(
    r"""\bimport\s+(?:public\s+|weak\s+)?["']([^"'\n\0]{1,200}\.proto)["']"""
)


def read_schema(file: Path) -> str:
    """Return a file's text. Raises InvalidArgument."""
    return text_of(file, max_mib=1)


def read_imports(file: Path, text: str) -> dict[str, str]:
    """Return the imported files that are found from the file's folder, a parent, or here.

    The broker knows Google's well-known types, and names any other file that is missing.
    """
    folders, found = [*file.resolve().parents, Path()], dict[str, str]()
    pending = _IMPORT.findall(text) if file.suffix.lower() == ".proto" else []
    while pending and len(found) < MAX_IMPORTS:
        name = PurePosixPath(written := pending.pop())
        if written in found or name.is_absolute() or ".." in name.parts:
            continue
        if path := next((one / name for one in folders if (one / name).is_file()), None):
            found[written] = read_schema(path)
            pending += _IMPORT.findall(found[written])
    return found
