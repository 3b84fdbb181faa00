"""Converts errors to the status of a response."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum
from typing import Final

from broker.api.refusal import Refusal, own_code
from broker.api.request_limits import shortened
from broker.api.requests import (
    ClosedByAdministrator,
    CredentialsEnded,
    NotPermitted,
    TooManyConnections,
)
from broker.protocols.rocketmq import service_pb2 as pb
from broker.service.gateway.values import Overloaded, PartlyStored
from magnetar import errors

OK: Final = pb.Status(code=pb.OK, message="OK")

_CODES: Final[dict[type, pb.Code.ValueType]] = {
    NotPermitted: pb.FORBIDDEN,
    errors.Unauthorized: pb.UNAUTHORIZED,
    CredentialsEnded: pb.UNAUTHORIZED,
    ClosedByAdministrator: pb.FORBIDDEN,
    errors.InvalidTopicName: pb.ILLEGAL_TOPIC,
    errors.MessageTooLarge: pb.MESSAGE_BODY_TOO_LARGE,
    errors.InvalidArgument: pb.BAD_REQUEST,
    errors.ConsumerBusy: pb.BAD_REQUEST,
    PartlyStored: pb.BAD_REQUEST,
    errors.TopicNotFound: pb.TOPIC_NOT_FOUND,
    errors.SubscriptionNotFound: pb.CONSUMER_GROUP_NOT_FOUND,
    errors.TopicTerminated: pb.FORBIDDEN,
    errors.ProducerBusy: pb.FORBIDDEN,
    errors.BacklogQuotaExceeded: pb.TOO_MANY_REQUESTS,
    Overloaded: pb.TOO_MANY_REQUESTS,
    TooManyConnections: pb.TOO_MANY_REQUESTS,
    errors.NotSupported: pb.UNSUPPORTED,
    errors.OperationTimeout: pb.PROXY_TIMEOUT,
    errors.MagnetarError: pb.INTERNAL_SERVER_ERROR,
}

_log = logging.getLogger(__name__)


class RocketMqCode(IntEnum):
    """The codes that a `Refusal` may have. Generated enums are plain ints at run time."""

    BAD_REQUEST = pb.BAD_REQUEST
    ILLEGAL_ACCESS_POINT = pb.ILLEGAL_ACCESS_POINT
    ILLEGAL_TOPIC = pb.ILLEGAL_TOPIC
    ILLEGAL_CONSUMER_GROUP = pb.ILLEGAL_CONSUMER_GROUP
    ILLEGAL_MESSAGE_PROPERTY_KEY = pb.ILLEGAL_MESSAGE_PROPERTY_KEY
    INVALID_TRANSACTION_ID = pb.INVALID_TRANSACTION_ID
    ILLEGAL_MESSAGE_ID = pb.ILLEGAL_MESSAGE_ID
    ILLEGAL_FILTER_EXPRESSION = pb.ILLEGAL_FILTER_EXPRESSION
    ILLEGAL_INVISIBLE_TIME = pb.ILLEGAL_INVISIBLE_TIME
    ILLEGAL_DELIVERY_TIME = pb.ILLEGAL_DELIVERY_TIME
    INVALID_RECEIPT_HANDLE = pb.INVALID_RECEIPT_HANDLE
    MESSAGE_PROPERTY_CONFLICT_WITH_TYPE = pb.MESSAGE_PROPERTY_CONFLICT_WITH_TYPE
    UNRECOGNIZED_CLIENT_TYPE = pb.UNRECOGNIZED_CLIENT_TYPE
    MESSAGE_CORRUPTED = pb.MESSAGE_CORRUPTED
    CLIENT_ID_REQUIRED = pb.CLIENT_ID_REQUIRED
    ILLEGAL_POLLING_TIME = pb.ILLEGAL_POLLING_TIME
    MESSAGE_PROPERTIES_TOO_LARGE = pb.MESSAGE_PROPERTIES_TOO_LARGE


@contextmanager
def refusing(code: RocketMqCode, *kinds: type[errors.MagnetarError]) -> Iterator[None]:
    """Turn InvalidArgument and errors of these `kinds` into a `Refusal` with this code."""
    try:
        yield
    except errors.MagnetarError as error:
        if isinstance(error, (errors.InvalidArgument, *kinds)):
            raise Refusal(code, str(error)) from None
        raise


def status_of(error: Exception) -> pb.Status:
    """Return the status for an error. An unexpected error is logged, and its text withheld."""
    if isinstance(error, TimeoutError):
        error = errors.OperationTimeout("the request took too long, and may still take effect")
    if not isinstance(error, errors.MagnetarError):
        _log.error("a request of a RocketMQ client failed", exc_info=error)
        return pb.Status(code=pb.INTERNAL_SERVER_ERROR, message="see the broker's log")
    if (own := own_code(error, RocketMqCode)) is not None:
        code = pb.Code.ValueType(own)
    else:
        code = next(_CODES[kind] for kind in type(error).__mro__ if kind in _CODES)
    return pb.Status(code=code, message=shortened(str(error)))
