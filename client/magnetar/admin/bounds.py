"""The words before a count that is not exact."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from magnetar.admin.backlog_rows import BacklogRow
    from magnetar.admin.backlog_values import DiscardPreview
    from magnetar.admin.group_values import GroupPartition, GroupSummary, OffsetReset
    from magnetar.admin.topic_values import Lag


def bound(*, lower: bool = False, upper: bool = False) -> str:
    """Return "at least " if a count lacks a part, "up to " if it may have too many, or ""."""
    return ("", "at least ", "up to ", "about ")[lower + 2 * upper]


def bound_of(lag: Lag | None, *, lower: bool = False) -> str:
    return bound(lower=lower, upper=lag is not None and lag.is_upper_bound)


def bound_of_rows(rows: Sequence[BacklogRow]) -> str:
    return bound(upper=any(one.lag and one.lag.is_upper_bound for one in rows))


def up_to(preview: DiscardPreview | OffsetReset, messages: int) -> str:
    """Return the words for one of a preview's counts."""
    return bound(upper=preview.is_upper_bound and messages > 0)


def bound_of_group(group: GroupSummary) -> str:
    return bound(lower=not group.is_lag_complete, upper=group.is_lag_upper_bound)


def bound_of_partitions(partitions: Sequence[GroupPartition]) -> str:
    """Return the words for the sum of a group's lags in these partitions."""
    return bound(
        lower=any(x.problem or (x.lag is None and x.end_offset) for x in partitions),
        upper=any(one.is_lag_upper_bound for one in partitions),
    )
