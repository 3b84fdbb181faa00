"""Constants that clients and brokers share for renewing the credentials of open streams."""

from __future__ import annotations

from typing import Final

RENEW_CREDENTIALS: Final = "/magnetar.v1.Broker/RenewCredentials"
STREAM_ID_HEADER: Final = "magnetar-stream-id"
VALID_MS_HEADER: Final = "magnetar-credentials-valid-ms"
MAX_STREAMS_PER_RENEWAL: Final = 1_000
