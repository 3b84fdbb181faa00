"""Reads the findings of `magnetar doctor`."""

from __future__ import annotations


def destructive_command(remedy: str) -> str:
    """Return the command at the end of a remedy."""
    assert remedy.endswith("`)"), remedy
    return remedy.removesuffix("`)").rpartition("(`")[2]
