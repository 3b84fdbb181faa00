"""Rejects unknown or unsupported request fields, so that none is silently ignored."""

from collections.abc import Collection, Mapping
from difflib import get_close_matches
from enum import Enum
from typing import Final

from aiohttp import web

MAX_SHOWN: Final = 80
MAX_UNKNOWN: Final = 32
"""The maximum number of unknown names in one JSON object or query string.

The limit exists because finding a spelling suggestion for each name is slow.
"""
_EMPTY: Final[tuple[object, ...]] = (None, "", [], {})

Defaults = Mapping[str, tuple[object, ...] | None]
"""Maps each unsupported Pulsar field to the values that Magnetar can safely ignore.

An empty value is always ignored. If a field maps to `ANY_VALUE`, every value is ignored.
"""
ANY_VALUE: Final = None


class Intent(Enum):
    """Whether a request only reads or makes a change. Changes are validated more strictly."""

    READ = "read"
    CHANGE = "change"


def check_fields(
    given: Mapping[str, object], known: Collection[str], defaults: Defaults, intent: Intent
) -> None:
    """Raise HTTP error 501 for an unsupported Pulsar feature, or 400 for an unknown field name.

    An unknown name is tolerated if its value is empty or the request only reads. However, a name
    that looks like a misspelling of a known name is rejected unless its value is null, because
    newer clients send their new fields as null.
    """
    unknown = [name for name in given if name not in known and name not in defaults]
    if len(unknown) > MAX_UNKNOWN:
        raise web.HTTPBadRequest(
            text=(
                f"the request has unknown fields: {unknown[0][:MAX_SHOWN]} and {len(unknown) - 1:,}"
                " other names; /docs shows what this call takes"
            )
        )
    for name, value in given.items():
        if name in known:
            continue
        if name in defaults:
            harmless = defaults[name]
            if harmless is not ANY_VALUE and value not in (*_EMPTY, *harmless):
                raise web.HTTPNotImplemented(
                    text=(
                        f"Magnetar does not support {name} = {str(value)[:MAX_SHOWN]}; leave it out"
                    )
                )
            continue
        if value is None:
            continue
        name = name[:MAX_SHOWN]
        near = get_close_matches(name, known, 1, cutoff=0.8)
        if near or (intent is Intent.CHANGE and value not in _EMPTY):
            remedy = f"did you mean {near[0]}?" if near else "/docs shows what this call takes"
            raise web.HTTPBadRequest(text=f"{name} is unknown here; {remedy}")
