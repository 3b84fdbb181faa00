"""Parses authentication parameters in the formats of Pulsar's clients."""

import json
import re
from pathlib import Path

from magnetar.errors import InvalidArgument


def fields_of(text: str | bytes, what: str) -> dict[str, str]:
    """Parse a JSON object, and return its string fields.

    Java-style keys such as `issuerUrl` become `issuer_url`. The `what` argument names the input in
    error messages. Raises InvalidArgument if the text is invalid.
    """
    try:
        found = json.loads(text.removeprefix("\ufeff") if isinstance(text, str) else text)
    except (TypeError, ValueError) as error:
        raise InvalidArgument(f"{what} must be a JSON object: {error}") from None
    if not isinstance(found, dict):
        raise InvalidArgument(f"{what} must be a JSON object, not a {type(found).__name__}")
    return {
        re.sub("(?<=[a-z])(?=[A-Z])", "_", name).lower(): value
        for name, value in found.items()
        if isinstance(value, str)
    }


def path_of(location: str) -> Path:
    """Convert `/path`, `file:/path` or `file:///path` to a Path."""
    return Path(re.sub("^file:(//)?", "", location))
