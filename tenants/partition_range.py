"""Reads the policy `auto_resize_partitions`, which is a range such as `1-8`."""

import re
from functools import lru_cache
from typing import Final, NamedTuple

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument
from metadata.partitioned_topics import MAX_PARTITIONS

AUTO_RESIZE: Final = "auto_resize_partitions"
OFF: Final = "off"
MAX_CACHED: Final = 1_024
_RANGE: Final = re.compile(r"([0-9]{1,9}) *- *([0-9]{1,9})")


class PartitionRange(NamedTuple):
    """Both numbers are 0 if the policy is off."""

    lowest: int = 0
    highest: int = 0


@lru_cache(MAX_CACHED)
def partition_range(policy: str) -> PartitionRange:
    """Raises InvalidArgument unless the value is a range, `off` or empty."""
    if policy.strip().lower() in ("", OFF):
        return PartitionRange()
    found = _RANGE.fullmatch(policy.strip())
    if found is None or not 1 <= int(found[1]) <= int(found[2]) <= MAX_PARTITIONS:
        raise InvalidArgument(
            f"{quoted(policy)} is not a range of partitions; write the lowest and the highest"
            f" number between 1 and {MAX_PARTITIONS:,}, such as 1-8, or write {OFF}"
        )
    return PartitionRange(int(found[1]), int(found[2]))
