"""Copies the documents that a JSON Schema refers to into its `$defs`. Nothing is fetched."""

from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Any
from urllib.parse import urljoin


def resolved(document: Any, referenced: Mapping[str, Any]) -> Any:
    """Return a document whose every `$ref` starts with `#`, if `referenced` has all it needs."""
    if not isinstance(document, dict):
        return document
    own_id = document.get("$id", document.get("id"))
    base = own_id.partition("#")[0] if isinstance(own_id, str) else ""
    places, copies = {base: ""}, {}
    for name, one in referenced.items():
        key = blake2b(name.encode(), digest_size=8).hexdigest()
        places[urljoin(base, name)] = f"/$defs/{key}"
        copies[key] = _moved(one, f"/$defs/{key}")

    def local(target: str) -> str:
        address, _, pointer = target.partition("#")
        place = places.get(urljoin(base, address))
        return target if place is None else f"#{place}{pointer}"

    found = _with_targets(document, local)
    return {**found, "$defs": {**found.get("$defs", {}), **copies}} if copies else found


def _moved(document: Any, place: str) -> Any:
    if isinstance(document, dict):
        document = {key: one for key, one in document.items() if key not in ("$id", "$schema")}
    return _with_targets(document, lambda target: f"#{place}{target[1:]}")


def _with_targets(value: Any, changed: Callable[[str], str]) -> Any:
    if isinstance(value, list):
        return [_with_targets(one, changed) for one in value]
    if not isinstance(value, dict):
        return value
    return {
        key: changed(one) if key == "$ref" and isinstance(one, str) else _with_targets(one, changed)
        for key, one in value.items()
    }
