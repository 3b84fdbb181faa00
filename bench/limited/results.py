"""Stores the results of a benchmark whose parts can run separately."""

import json
import time
from pathlib import Path
from typing import Any, Final

from bench.report import machine
from server.local.commands import ROOT

RESULTS: Final = ROOT / "bench" / "results"


def progress(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)


def about() -> dict[str, Any]:
    """Describe the machine. The sizes of batches differ between the parts."""
    return {name: value for name, value in machine().items() if name != "batches"}


def store(path: Path, part: str, result: dict[str, Any]) -> dict[str, Any]:
    """Replace one part's result in the file, and return the results of all parts."""
    results: dict[str, Any] = json.loads(path.read_text()) if path.exists() else {}
    results[part] = result
    path.write_text(json.dumps(results, indent=2) + "\n")
    return results
