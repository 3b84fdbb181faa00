"""AMQP's reply codes, and those that stand for the broker's errors."""

from enum import IntEnum
from typing import Final

from broker.api.refusal import own_code
from broker.api.requests import NotServing, TooManyConnections
from broker.features.queues.routing.table import MAX_SHORT_STRING_BYTES
from magnetar import errors


class AmqpCode(IntEnum):
    """A reply code of AMQP."""

    NO_ROUTE = 312
    CONNECTION_FORCED = 320
    ACCESS_REFUSED = 403
    NOT_FOUND = 404
    RESOURCE_LOCKED = 405
    PRECONDITION_FAILED = 406
    FRAME_ERROR = 501
    SYNTAX_ERROR = 502
    COMMAND_INVALID = 503
    CHANNEL_ERROR = 504
    UNEXPECTED_FRAME = 505
    RESOURCE_ERROR = 506
    NOT_ALLOWED = 530
    NOT_IMPLEMENTED = 540
    INTERNAL_ERROR = 541

    @property
    def closes_connection(self) -> bool:
        """Whether an error with this code closes the connection, and not only its channel."""
        return not 400 <= self < 500


_CODES: Final[dict[type, AmqpCode]] = {
    errors.Unauthorized: AmqpCode.ACCESS_REFUSED,
    errors.ResourceNotFound: AmqpCode.NOT_FOUND,
    errors.TopicNotFound: AmqpCode.NOT_FOUND,
    errors.ConsumerBusy: AmqpCode.RESOURCE_LOCKED,
    errors.InvalidFrame: AmqpCode.SYNTAX_ERROR,
    errors.InvalidArgument: AmqpCode.PRECONDITION_FAILED,
    errors.ResourceExists: AmqpCode.PRECONDITION_FAILED,
    errors.ResourceInUse: AmqpCode.PRECONDITION_FAILED,
    errors.NotSupported: AmqpCode.PRECONDITION_FAILED,
    errors.BacklogQuotaExceeded: AmqpCode.PRECONDITION_FAILED,
    errors.TopicTerminated: AmqpCode.PRECONDITION_FAILED,
    errors.AlreadyClosed: AmqpCode.CONNECTION_FORCED,
    errors.ConnectionFailed: AmqpCode.CONNECTION_FORCED,
    NotServing: AmqpCode.CONNECTION_FORCED,
    TooManyConnections: AmqpCode.RESOURCE_ERROR,
}


def described(error: errors.MagnetarError) -> tuple[AmqpCode, str]:
    """Return the reply code and the reply text."""
    if (code := own_code(error, AmqpCode)) is None:
        code = next(
            (_CODES[x] for x in type(error).__mro__ if x in _CODES), AmqpCode.INTERNAL_ERROR
        )
    text = f"{code.name} - {error}".encode(errors="replace")[:MAX_SHORT_STRING_BYTES]
    return code, text.decode(errors="ignore")
