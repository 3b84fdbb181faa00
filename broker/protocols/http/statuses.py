"""The HTTP status code of each error, for the REST API and the console."""

from collections.abc import Iterable
from http import HTTPStatus
from typing import Final

from aiohttp import web

from broker.api.requests import CredentialsEnded, NotPermitted
from broker.service.gateway.values import Overloaded, PartlyStored
from magnetar.errors import (
    AlreadyExists,
    BacklogQuotaExceeded,
    BadVersion,
    ConsumerBusy,
    IncompatibleSchema,
    InvalidTopicName,
    MessageNotFound,
    MessageTooLarge,
    NotSupported,
    ProducerBusy,
    ProducerFenced,
    ResourceExists,
    ResourceNotFound,
    SubscriptionNotFound,
    TopicNotFound,
    TopicTerminated,
    Unauthorized,
)

STATUSES: Final = (
    (
        (TopicNotFound, SubscriptionNotFound, MessageNotFound, ResourceNotFound),
        HTTPStatus.NOT_FOUND,
    ),
    ((ResourceExists, BadVersion, AlreadyExists, IncompatibleSchema), HTTPStatus.CONFLICT),
    ((InvalidTopicName, TopicTerminated), HTTPStatus.PRECONDITION_FAILED),
    ((NotSupported,), HTTPStatus.METHOD_NOT_ALLOWED),
    ((NotPermitted,), HTTPStatus.FORBIDDEN),
    ((Unauthorized,), HTTPStatus.UNAUTHORIZED),
)
MESSAGING_STATUSES: Final = (
    ((Overloaded, BacklogQuotaExceeded), HTTPStatus.TOO_MANY_REQUESTS),
    ((MessageTooLarge,), HTTPStatus.REQUEST_ENTITY_TOO_LARGE),
    ((ProducerBusy, ProducerFenced, ConsumerBusy, PartlyStored), HTTPStatus.CONFLICT),
    ((CredentialsEnded,), HTTPStatus.UNAUTHORIZED),
    ((NotSupported,), HTTPStatus.PRECONDITION_FAILED),
)
"""The status codes that differ from `STATUSES` for publishing and consuming."""


def allow_header(error: Exception) -> dict[str, str]:
    """Return the header `Allow` for a response, if the error names the methods of its path."""
    if isinstance(error, web.HTTPMethodNotAllowed):
        return {"Allow": ", ".join(sorted(error.allowed_methods))}
    return {}


def status_of(
    error: Exception, statuses: Iterable[tuple[tuple[type[Exception], ...], HTTPStatus]] = STATUSES
) -> HTTPStatus | None:
    """Return the status code of an error, or None if its class has no fixed one."""
    return next((status for kinds, status in statuses if isinstance(error, kinds)), None)
