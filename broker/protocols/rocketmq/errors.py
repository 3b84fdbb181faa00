"""Converts errors to the status of a response."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from broker.api.request_limits import shortened
from broker.api.requests import CredentialsEnded, NotPermitted
from broker.protocols.rocketmq import service_pb2 as pb
from broker.service.gateway.values import Overloaded, PartlyStored
from magnetar import errors

OK: Final = pb.Status(code=pb.OK, message="OK")

_CODES: Final[dict[type, pb.Code.ValueType]] = {
    NotPermitted: pb.FORBIDDEN,
    errors.Unauthorized: pb.UNAUTHORIZED,
    CredentialsEnded: pb.UNAUTHORIZED,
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
    errors.NotSupported: pb.UNSUPPORTED,
    errors.OperationTimeout: pb.PROXY_TIMEOUT,
    errors.MagnetarError: pb.INTERNAL_SERVER_ERROR,
}

_log = logging.getLogger(__name__)


class Refusal(errors.MagnetarError):
    """An error for which the protocol has a code of its own."""

    def __init__(self, code: pb.Code.ValueType, text: str) -> None:
        super().__init__(text)
        self.code = code


@contextmanager
def refusing(code: pb.Code.ValueType, *kinds: type[errors.MagnetarError]) -> Iterator[None]:
    """Give this code to InvalidArgument and to the other kinds of error."""
    try:
        yield
    except errors.MagnetarError as error:
        if isinstance(error, (errors.InvalidArgument, *kinds)):
            raise Refusal(code, str(error)) from None
        raise


def status_of(error: Exception) -> pb.Status:
    if isinstance(error, TimeoutError):
        error = errors.OperationTimeout("the request took too long, and may still take effect")
    if not isinstance(error, errors.MagnetarError):
        _log.error("a request of a RocketMQ client failed", exc_info=error)
        return pb.Status(code=pb.INTERNAL_SERVER_ERROR, message="see the broker's log")
    code = next(_CODES[kind] for kind in type(error).__mro__ if kind in _CODES)
    return pb.Status(
        code=error.code if isinstance(error, Refusal) else code, message=shortened(str(error))
    )
