"""Chooses Pulsar's code for an error. The code decides whether a client retries."""

import logging
from enum import IntEnum
from typing import Any, Final

from broker.api.hash_ranges import InvalidHashRanges
from broker.api.request_limits import shortened
from broker.api.requests import NotPermitted, NotServing, TooManyConnections
from magnetar import errors

_log = logging.getLogger(__name__)


class PulsarCode(IntEnum):
    """An error code of Pulsar's protocol."""

    UNKNOWN = 0
    METADATA = 1
    PERSISTENCE = 2
    AUTHENTICATION = 3
    AUTHORIZATION = 4
    CONSUMER_BUSY = 5
    SERVICE_NOT_READY = 6
    QUOTA_EXCEEDED = 8
    CHECKSUM = 9
    TOPIC_NOT_FOUND = 11
    CONSUMER_NOT_FOUND = 13
    TOO_MANY_REQUESTS = 14
    TOPIC_TERMINATED = 15
    PRODUCER_BUSY = 16
    INCOMPATIBLE_SCHEMA = 18
    CONSUMER_ASSIGN = 19
    COORDINATOR_NOT_FOUND = 20
    INVALID_TRANSACTION_STATUS = 21
    NOT_ALLOWED = 22
    TRANSACTION_CONFLICT = 23
    TRANSACTION_NOT_FOUND = 24
    PRODUCER_FENCED = 25


class ConsumerNotFound(errors.MagnetarError):
    """The broker has closed the consumer, and its client has not subscribed again yet."""


class CoordinatorUnavailable(errors.MagnetarError):
    """A request to a coordinator can be repeated. Java's client does that after this code only."""


class WrongTransactionStatus(errors.MagnetarError):
    """The transaction has ended the other way."""


# Clients retry after Pulsar's own codes for an invalid name and for a missing subscription.
_CODES: Final[dict[type, PulsarCode]] = {
    ConsumerNotFound: PulsarCode.CONSUMER_NOT_FOUND,
    CoordinatorUnavailable: PulsarCode.COORDINATOR_NOT_FOUND,
    InvalidHashRanges: PulsarCode.CONSUMER_ASSIGN,
    NotPermitted: PulsarCode.AUTHORIZATION,
    NotServing: PulsarCode.SERVICE_NOT_READY,
    TooManyConnections: PulsarCode.TOO_MANY_REQUESTS,
    WrongTransactionStatus: PulsarCode.INVALID_TRANSACTION_STATUS,
    errors.BacklogQuotaExceeded: PulsarCode.QUOTA_EXCEEDED,
    errors.ConnectionFailed: PulsarCode.METADATA,
    errors.ConsumerBusy: PulsarCode.CONSUMER_BUSY,
    errors.IncompatibleSchema: PulsarCode.INCOMPATIBLE_SCHEMA,
    errors.InvalidArgument: PulsarCode.NOT_ALLOWED,
    errors.LedgerError: PulsarCode.PERSISTENCE,
    errors.MetadataError: PulsarCode.METADATA,
    errors.NotOwner: PulsarCode.SERVICE_NOT_READY,
    errors.NotSupported: PulsarCode.NOT_ALLOWED,
    errors.ProducerBusy: PulsarCode.PRODUCER_BUSY,
    errors.ProducerFenced: PulsarCode.PRODUCER_FENCED,
    errors.ResourceInUse: PulsarCode.CONSUMER_BUSY,
    errors.ResourceNotFound: PulsarCode.TOPIC_NOT_FOUND,
    errors.SubscriptionNotFound: PulsarCode.NOT_ALLOWED,
    errors.TopicNotFound: PulsarCode.TOPIC_NOT_FOUND,
    errors.TopicTerminated: PulsarCode.TOPIC_TERMINATED,
    errors.TransactionAborted: PulsarCode.INVALID_TRANSACTION_STATUS,
    errors.TransactionConflict: PulsarCode.TRANSACTION_CONFLICT,
    errors.TransactionNotFound: PulsarCode.TRANSACTION_NOT_FOUND,
    errors.Unauthorized: PulsarCode.AUTHENTICATION,
}


def error_fields(error: Exception) -> dict[str, Any]:
    """Return the fields `code` and `message` of a response."""
    if isinstance(error, TimeoutError):
        return {"code": PulsarCode.UNKNOWN, "message": "the request timed out; try again"}
    if not isinstance(error, errors.MagnetarError):
        _log.error("a request of a Pulsar client failed", exc_info=error)
        return {"code": PulsarCode.UNKNOWN, "message": "internal error; see the broker's log"}
    code = next(
        (_CODES[kind] for kind in type(error).__mro__ if kind in _CODES), PulsarCode.UNKNOWN
    )
    return {"code": code, "message": shortened(str(error))}
