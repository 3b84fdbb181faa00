"""The commands of the operating manual."""

import re
from pathlib import Path


def blocks(tree: Path, page: str, heading: str = "# ") -> list[str]:
    """Return the shell code of a page from a heading on."""
    text = (tree / "docs/operating" / page).read_text()
    return re.findall(r"^```sh\n(.*?)^```", text[text.index(heading) :], re.S | re.M)
