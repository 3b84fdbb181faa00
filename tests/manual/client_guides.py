"""Finds the code blocks in the guides for other systems' clients."""

import re
from pathlib import Path

CLIENT_GUIDES = Path(__file__).resolve().parents[2] / "docs/clients"

MOVE = re.compile(r"^## Move from .*?(?=^## |\Z)", re.S | re.M)
"""The steps for moving over. They need the other system or its files, so each has its own test."""


def blocks(text: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.S | re.M)


def moving_blocks(guide: str, language: str = "sh") -> list[str]:
    """Return the code blocks of a guide's steps for moving over."""
    [steps] = MOVE.findall((CLIENT_GUIDES / f"{guide}.md").read_text())
    found = blocks(steps, language)
    assert found, f"the steps in {guide}.md have no {language} block"
    return found
