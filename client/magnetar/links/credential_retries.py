"""Decides whether an operation is repeated with other credentials, and for how long."""

import logging
import re
from typing import Final, Protocol, runtime_checkable

from magnetar.authentication import Authentication, AuthenticationToken
from magnetar.errors import Unauthorized
from magnetar.identity import check_token_size
from magnetar.runtime.clock import Clock

_NOTE: Final = "raised while the Magnetar client was getting its credentials"
_OUT_OF_DATE: Final = re.compile(r"the token (or certificate )?(has expired|is not valid yet)")
"""Matches the broker's error for credentials that have expired or are not valid yet.

Brokers of all releases use this text. Other authentication errors are not retried, because retrying
a wrong password could lock the account.
"""
_ABOUT_TOKEN: Final = re.compile(r"\b(token|credentials|jwt)\b", re.I)
_ABOUT_PERMISSION: Final = re.compile(r"\brole ['\"]")
"""A refused token and a missing permission have one error code, in all releases."""

_log = logging.getLogger(__name__)


@runtime_checkable
class _Caching(Protocol):
    def discard(self) -> None: ...


async def header_of(authentication: Authentication | None) -> str:
    """Return the `authorization` header.

    If getting the credentials raises an exception, add a note to the exception. The note tells
    `CredentialRetries` that the operation may be retried.
    """
    try:
        header = "" if authentication is None else await authentication.header()
    except Exception as error:
        if _NOTE not in getattr(error, "__notes__", ()):
            error.add_note(_NOTE)
        raise
    if header.startswith("Bearer "):  # gRPC's own refusal would look like an outage
        check_token_size(header.removeprefix("Bearer "))
    return header


def says_out_of_date(error: Exception) -> bool:
    """Return whether the error says that the credentials have expired or are not valid yet."""
    return bool(_OUT_OF_DATE.search(str(error)))


def discard_if_refused(authentication: Authentication | None, error: BaseException | None) -> bool:
    """Return whether the error refuses a cached token. If so, the next call gets another one.

    A token from a file or a function is not cached: each call takes the current one.
    """
    if (
        isinstance(error, Unauthorized)
        and isinstance(authentication, _Caching)
        and _NOTE not in getattr(error, "__notes__", ())
        and _ABOUT_TOKEN.search(str(error))
        and not _ABOUT_PERMISSION.search(str(error))
    ):
        authentication.discard()
        return True
    return False


class CredentialRetries:
    """Decides whether to retry an operation that has failed because of its credentials.

    A refused token is replaced once. If the credentials are unavailable or expired, retries are
    allowed for `timeout_s` after the first such error.
    """

    def __init__(
        self, authentication: Authentication | None, clock: Clock, timeout_s: float
    ) -> None:
        self._fixed = isinstance(authentication, AuthenticationToken) and authentication._fixed
        self._authentication = authentication
        self._has_replaced = False
        self._clock = clock
        self._timeout_s = timeout_s
        self._first_s: float | None = None
        self._last_s = 0.0

    def succeeded(self) -> None:
        """Treat the next error like the first."""
        self._first_s, self._has_replaced = None, False

    def replace_token(self, error: Exception) -> bool:
        """Discard a cached token that the error refuses, and return whether to try once more."""
        if not discard_if_refused(self._authentication, error) or self._has_replaced:
            return False
        self._has_replaced = True
        return True

    def allow(self, error: Exception) -> bool:
        """Return whether to wait for valid credentials after this error."""
        out_of_date = isinstance(error, Unauthorized) and says_out_of_date(error)
        if self._fixed or not (out_of_date or _NOTE in getattr(error, "__notes__", ())):
            return False
        now_s = self._clock.monotonic_s()
        if self._first_s is None or now_s - self._last_s > max(self._timeout_s, 10):
            self._first_s = now_s
            _log.warning("no valid credentials; trying again for %g s: %r", self._timeout_s, error)
        self._last_s = now_s
        return now_s - self._first_s < self._timeout_s
