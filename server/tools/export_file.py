"""Writes and reads the file of `magnetar metadata export`: a JSON object with the value of each
node, and a checksum.

The checksum ignores the JSON layout, so the file may be reformatted.
"""

import json
from hashlib import sha256
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument, NotSupported
from magnetar.runtime.small_files import create_durably

Nodes = dict[str, bytes]
_FORMAT_KEY: Final = "magnetar_metadata"
_FORMAT: Final = 1
_ANY_BYTES: Final = "surrogateescape"


def write_export(file: Path, nodes: Nodes) -> None:
    """Write a new export file. Only the file's owner may read it, because the export contains
    secret keys.

    Raises InvalidArgument if the file exists or cannot be created.
    """
    texts = {path: value.decode(errors=_ANY_BYTES) for path, value in sorted(nodes.items())}
    document = {_FORMAT_KEY: _FORMAT, "sha256": _checksum(texts), "nodes": texts}
    try:
        create_durably(file, f"{json.dumps(document, indent=1)}\n".encode())
    except OSError as error:
        raise InvalidArgument(f"cannot create {file}: {error.strerror}") from error


def read_export(file: Path) -> Nodes:
    """Read and verify an export file.

    Raises InvalidArgument if it is unreadable or damaged, and NotSupported for a newer format.
    """
    try:
        document = json.loads(file.read_bytes())
    except OSError as error:
        raise InvalidArgument(f"cannot read {file}: {error.strerror}") from error
    except ValueError as error:
        raise InvalidArgument(f"{file} is incomplete or not an export: {error}") from error
    if not isinstance(document, dict) or _FORMAT_KEY not in document:
        raise InvalidArgument(f"{file} was not written by `magnetar metadata export`")
    if document[_FORMAT_KEY] != _FORMAT:
        raise NotSupported(
            f"cannot import {file}: its format version is {document[_FORMAT_KEY]!r}, but this"
            f" release reads only version {_FORMAT}; use the release that wrote the file"
        )
    if document.get("sha256") != _checksum(document.get("nodes")):
        raise InvalidArgument(f"{file} was changed or damaged after the export; export it again")
    return {path: text.encode(errors=_ANY_BYTES) for path, text in document["nodes"].items()}


def _checksum(texts: object) -> str:
    return sha256(json.dumps(texts, sort_keys=True).encode()).hexdigest()
