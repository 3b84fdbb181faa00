"""The limits of `Consumer.batch_receive`."""

from dataclasses import dataclass

from magnetar.errors import InvalidArgument


@dataclass(frozen=True, slots=True)
class BatchReceivePolicy:
    """The limits of a batch. `Consumer.batch_receive` returns as soon as any limit is reached.

    Args:
        max_num_message: The maximum number of messages. 0 means no limit.
        max_num_bytes: The maximum total size of the messages, in bytes. 0 means no limit.
        timeout_ms: How long to wait for a full batch, in milliseconds. 0 means no limit.

    Raises:
        InvalidArgument: A limit is negative, or all three are 0.
    """

    max_num_message: int = 100
    max_num_bytes: int = 10 << 20
    timeout_ms: int = 100

    def __post_init__(self) -> None:
        if min(self.max_num_message, self.max_num_bytes, self.timeout_ms) < 0:
            raise InvalidArgument(
                "max_num_message, max_num_bytes and timeout_ms must not be negative"
            )
        if not (self.max_num_message or self.max_num_bytes or self.timeout_ms):
            raise InvalidArgument(
                "a batch needs a limit; set max_num_message, max_num_bytes or timeout_ms"
            )
