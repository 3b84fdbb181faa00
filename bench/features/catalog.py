"""All rows, and the choice among them."""

import fnmatch
from collections.abc import Sequence
from typing import Final

from bench.features import (
    across,
    administration,
    amqp,
    command_line,
    kafka,
    mqtt,
    pulsar,
    rest,
    rocketmq,
    sdk_receiving,
    sdk_sending,
)  # fmt: skip
from bench.features.trial import Row

_SDK: Final = (sdk_sending, sdk_receiving, administration, command_line)
_OTHERS: Final = (kafka, pulsar, amqp, across, mqtt, rocketmq, rest)
ROWS: Final[dict[str, Row]] = {row.name: row for one in (*_SDK, *_OTHERS) for row in one.ROWS}


def choose(patterns: Sequence[str]) -> list[Row]:
    """Return the rows that match and their plain paths. Raises ValueError."""
    names: set[str | None] = set()
    for pattern in patterns:
        if not (matching := fnmatch.filter(ROWS, pattern)):
            raise ValueError(f"no row matches {pattern!r}; --list prints their names")
        names.update(matching, (ROWS[name].plain for name in matching))
    return [row for row in ROWS.values() if row.name in names]
