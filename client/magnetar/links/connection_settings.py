"""The timeouts, credentials and routing options of a client's connections."""

from dataclasses import dataclass, field

from magnetar.authentication import Authentication
from magnetar.links.sites import SiteProvider
from magnetar.links.trust import ClientTls


@dataclass(frozen=True, slots=True)
class ConnectionSettings:
    """The connection settings of a client. Times are in seconds."""

    operation_timeout_s: float = 30.0
    """The timeout of a whole operation, including all attempts."""
    attempt_timeout_s: float = 5.0
    """How long one attempt waits for a broker that sends nothing."""
    tls: ClientTls = field(default_factory=ClientTls)
    keep_alive_s: float = 10.0
    """The longest time without a frame in either direction of a stream."""
    authentication: Authentication | None = field(default=None, repr=False)
    first_backoff_s: float = 0.05
    max_backoff_s: float = 1.0
    only_listed: bool = False
    """Whether to connect only to the brokers in the service URL.

    If true, requests for an unlisted broker are relayed through a listed broker.
    """
    listener_name: str = ""
    site_switch_s: float = 10.0
    site_provider: SiteProvider | None = None
    acts_for_callers: bool = False
    """Whether each request may have other credentials, as when a broker acts for its clients.

    Requests to an owner then share one Multiplex call that stays open. Each has its own header.
    """

    @property
    def keep_alive_ms(self) -> int:
        return max(round(self.keep_alive_s * 1000), 1)

    @property
    def is_paced(self) -> bool:
        """Whether Multiplex calls are paced. The brokers of one cluster need no pacing."""
        return not self.acts_for_callers
