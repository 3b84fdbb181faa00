"""The HTTP status code of each error, for the REST API and the console."""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

from broker.api import NotPermitted
from magnetar.errors import (
    AlreadyExists,
    BadVersion,
    InvalidTopicName,
    MessageNotFound,
    NotSupported,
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
    ((ResourceExists, BadVersion, AlreadyExists), HTTPStatus.CONFLICT),
    ((InvalidTopicName, TopicTerminated), HTTPStatus.PRECONDITION_FAILED),
    ((NotSupported,), HTTPStatus.METHOD_NOT_ALLOWED),
    ((NotPermitted,), HTTPStatus.FORBIDDEN),
    ((Unauthorized,), HTTPStatus.UNAUTHORIZED),
)


def status_of(error: Exception) -> HTTPStatus | None:
    """Return the status code of an error, or None if its class has no fixed one."""
    return next((status for kinds, status in STATUSES if isinstance(error, kinds)), None)
