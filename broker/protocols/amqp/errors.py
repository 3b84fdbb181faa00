"""AMQP's reply codes, and those that stand for the broker's errors."""

from enum import IntEnum
from typing import Final

from broker.api.refusal import own_code
from broker.api.requests import NotServing, TooManyConnections
from broker.features.queues.routing.table import MAX_SHORT_STRING_BYTES
from magnetar import errors


class Code(IntEnum):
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


_CODES: Final[dict[type, Code]] = {
    errors.Unauthorized: Code.ACCESS_REFUSED,
    errors.ResourceNotFound: Code.NOT_FOUND,
    errors.TopicNotFound: Code.NOT_FOUND,
    errors.ConsumerBusy: Code.RESOURCE_LOCKED,
    errors.InvalidFrame: Code.SYNTAX_ERROR,
    errors.InvalidArgument: Code.PRECONDITION_FAILED,
    errors.ResourceExists: Code.PRECONDITION_FAILED,
    errors.ResourceInUse: Code.PRECONDITION_FAILED,
    errors.NotSupported: Code.PRECONDITION_FAILED,
    errors.BacklogQuotaExceeded: Code.PRECONDITION_FAILED,
    errors.TopicTerminated: Code.PRECONDITION_FAILED,
    errors.AlreadyClosed: Code.CONNECTION_FORCED,
    errors.ConnectionFailed: Code.CONNECTION_FORCED,
    NotServing: Code.CONNECTION_FORCED,
    TooManyConnections: Code.RESOURCE_ERROR,
}


def described(error: errors.MagnetarError) -> tuple[Code, str]:
    """Return the reply code and the reply text."""
    if (code := own_code(error, Code)) is None:
        code = next((_CODES[x] for x in type(error).__mro__ if x in _CODES), Code.INTERNAL_ERROR)
    text = f"{code.name} - {error}".encode(errors="replace")[:MAX_SHORT_STRING_BYTES]
    return code, text.decode(errors="ignore")
