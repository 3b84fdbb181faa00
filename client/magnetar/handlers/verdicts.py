"""The exceptions by which a handler says what is to happen to a message that it cannot process."""

from typing import override

from magnetar.redelivery_backoff import Delay, delay_ms_of


class Reject(Exception):
    """Raise this in a handler to make its message a dead letter without another attempt.

    See `Consumer.reject`.

    Args:
        reason: A text that is stored with the dead letter. It is truncated to 1 KiB.
    """

    def __init__(self, reason: object = "") -> None:
        super().__init__(reason)
        self.reason = str(reason)


class Retry(Exception):
    """Raise this in a handler to get its message again after a delay, in place of the backoff.

    The attempt counts as failed, so the last one that a dead-letter policy allows still ends in a
    dead letter.

    Args:
        after: The delay, in seconds or as a timedelta, up to 49 days. By default the backoff
            applies.
        reason: A text that is stored with the message if it becomes a dead letter.

    Raises:
        InvalidArgument: The delay is invalid.
    """

    def __init__(self, after: Delay | None = None, reason: object = "") -> None:
        if after is not None:
            delay_ms_of(after)
        super().__init__(after, reason)
        self.after = after
        self.reason = str(reason) or "the handler asked for a retry"

    @override
    def __str__(self) -> str:
        return self.reason
