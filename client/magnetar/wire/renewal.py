"""The gRPC method, headers and limit with which a client renews a stream's credentials.

Renewal lets a stream stay open after the token that opened it has expired.
"""

from typing import Final

RENEW_CREDENTIALS: Final = "/magnetar.v1.Broker/RenewCredentials"
STREAM_ID_HEADER: Final = "magnetar-stream-id"
VALID_MS_HEADER: Final = "magnetar-credentials-valid-ms"
MAX_STREAMS_PER_RENEWAL: Final = 1_000
