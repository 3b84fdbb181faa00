"""Reads the settings of a client, and keeps the progress of the comparison between commands."""

import json
import re
from pathlib import Path
from typing import Final

from magnetar.cli.from_kafka.comparison import Checkpoint, Compared
from magnetar.errors import InvalidArgument
from magnetar.runtime.file_sync import sync_folder
from magnetar.runtime.small_files import create_durably, text_of

_FORMAT: Final = "magnetar-from-kafka-1"


def read_settings(file: Path | None) -> dict[str, str]:
    """Return the lines `NAME=VALUE` of a file. An error quotes none, because of the passwords."""
    if file is None:
        return {}
    text = text_of(file, max_mib=1)
    settings = {}
    for number, line in enumerate(map(str.strip, re.split(r"\r\n?|\n", text)), start=1):
        if found := re.fullmatch(r"([\w.]+)\s*=\s*([^\0]*)", line):
            settings[found[1]] = found[2]
        elif line and not line.startswith(("#", "!")):
            raise InvalidArgument(f"line {number} of {file} is no setting; write NAME=VALUE")
    return settings


def read_state(file: Path | None) -> dict[str, Compared]:
    """Return the progress of each partition, or none if the file does not exist yet."""
    if file is None:
        return {}
    try:
        return {
            name: Compared([Checkpoint(), *(Checkpoint(*map(int, row)) for row in rows)], {*keys})
            for name, (rows, keys) in json.loads(file.read_bytes())[_FORMAT].items()
        }
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise InvalidArgument(f"cannot read {file}: {error.strerror}") from None
    except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
        raise InvalidArgument(f"{file} is not the state of a move; name a new file") from None


def write_state(file: Path | None, state: dict[str, Compared]) -> None:
    """Replace the file in one step."""
    if file is None:
        return
    partitions = {
        name: (compared.checkpoints[1:], sorted(compared.stale_keys))
        for name, compared in state.items()
    }
    temporary = file.with_name(f"{file.name}.partial")
    try:
        temporary.unlink(missing_ok=True)
        create_durably(temporary, json.dumps({_FORMAT: partitions}).encode(), 0o666)
        temporary.replace(file)
        sync_folder(file.parent)
    except OSError as error:
        raise InvalidArgument(f"cannot write {file}: {error.strerror}") from None
