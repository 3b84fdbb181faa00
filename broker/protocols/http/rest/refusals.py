"""Converts errors to HTTP responses with a status code and a reason."""

import logging
from collections.abc import Collection, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

from aiohttp import web
from pydantic import ValidationError

from broker.api.request_limits import shortened
from broker.api.requests import NotServing
from broker.protocols.http.rest.route import Route
from broker.protocols.http.rest.unsupported import missing_feature
from broker.protocols.http.statuses import MESSAGING_STATUSES, status_of
from magnetar.errors import (
    IncompatibleSchema,
    InvalidArgument,
    InvalidTopicName,
    LedgerError,
    MagnetarError,
    ResourceInUse,
)

OUT_OF_RANGE: Final = {"greater_than_equal", "less_than_equal"}
"""The pydantic error types for a well-formed number that is out of range."""

_log = logging.getLogger(__name__)


def refused(status: int, reason: str) -> web.Response:
    """Build a JSON error response."""
    return web.json_response({"reason": shortened(reason)}, status=status)


def refusal(error: Exception, route: Route) -> web.Response:
    """Convert an exception from a route to an error response."""
    what = f"{route.method} {route.path}"
    if isinstance(error, ValidationError):
        errors = error.errors(include_url=False, include_input=False, include_context=False)
        well_formed = any(one["type"] in OUT_OF_RANGE for one in errors)
        return refused(
            route.bad_value if well_formed else HTTPStatus.BAD_REQUEST, _describe(errors)
        )
    if isinstance(error, web.HTTPException):
        return refused(error.status, error.text or error.reason)
    if isinstance(error, TimeoutError):
        return refused(
            HTTPStatus.SERVICE_UNAVAILABLE, f"{what} took too long; whether it was done is unknown"
        )
    has_queues = "{exchange}" in route.path or "{queue}" in route.path
    if (route.is_messaging or has_queues) and (status := status_of(error, MESSAGING_STATUSES)):
        response = refused(status, str(error))
        if status is HTTPStatus.TOO_MANY_REQUESTS:
            response.headers["Retry-After"] = "1"
        return response
    if isinstance(error, ResourceInUse):
        return refused(route.in_use, str(error))
    if isinstance(error, InvalidArgument) and not isinstance(
        error, InvalidTopicName | IncompatibleSchema
    ):
        return refused(route.bad_value, str(error))
    if status := status_of(error):
        return refused(status, str(error))
    if isinstance(error, MagnetarError | NotServing | LedgerError):
        return refused(HTTPStatus.SERVICE_UNAVAILABLE, str(error))
    _log.error("%s failed", what, exc_info=error)
    return refused(HTTPStatus.INTERNAL_SERVER_ERROR, f"{what} failed; see the broker's log")


def _describe(errors: Sequence[Mapping[str, Any]]) -> str:
    """Describe the location and problem of the first three validation errors."""
    found = [f"{'.'.join(map(str, one['loc'])) or 'the value'}: {one['msg']}" for one in errors[:3]]
    more = f"; and {len(errors) - 3} more" if len(errors) > 3 else ""
    return "; ".join(found) + more


def no_route(method: str, path: str, allowed: Collection[str]) -> web.Response:
    """Build the response for a request that matches no route.

    `allowed` holds the HTTP methods that the path does support.
    """
    if allowed:
        methods = ", ".join(sorted(allowed))
        response = refused(
            HTTPStatus.METHOD_NOT_ALLOWED, f"{method} is not allowed on this path; use {methods}"
        )
        response.headers["Allow"] = methods
        return response
    if missing := missing_feature(path):
        return refused(HTTPStatus.NOT_IMPLEMENTED, f"Magnetar does not support {missing}")
    return refused(
        HTTPStatus.NOT_FOUND,
        "there is no such path; see /docs, and encode a slash within a name as %2F",
    )
