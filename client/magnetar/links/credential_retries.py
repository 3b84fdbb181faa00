"""Decides how long a running operation waits for valid credentials."""

from __future__ import annotations

import logging
import re
from typing import Final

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

_log = logging.getLogger(__name__)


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


class CredentialRetries:
    """Decides whether to retry an operation whose credentials are unavailable or expired.

    Retries are allowed for `timeout_s` after the first such error.
    """

    def __init__(
        self, authentication: Authentication | None, clock: Clock, timeout_s: float
    ) -> None:
        self._fixed = isinstance(authentication, AuthenticationToken) and authentication._fixed
        self._clock = clock
        self._timeout_s = timeout_s
        self._first_s: float | None = None
        self._last_s = 0.0

    def succeeded(self) -> None:
        """Reset the timeout, so that the next error may be retried for `timeout_s` again."""
        self._first_s = None

    def allow(self, error: Exception) -> bool:
        """Return whether to retry after this error."""
        out_of_date = isinstance(error, Unauthorized) and says_out_of_date(error)
        if self._fixed or not (out_of_date or _NOTE in getattr(error, "__notes__", ())):
            return False
        now_s = self._clock.monotonic_s()
        if self._first_s is None or now_s - self._last_s > max(self._timeout_s, 10):
            self._first_s = now_s
            _log.warning("no valid credentials; trying again for %g s: %r", self._timeout_s, error)
        self._last_s = now_s
        return now_s - self._first_s < self._timeout_s
