"""Service URLs of the form `magnetar://host:port[,host:port…]`.

The scheme `magnetar+tls://` enables TLS. Semicolons separate the brokers of different sites.
"""

import os
import re
from dataclasses import dataclass

from magnetar.errors import InvalidArgument
from magnetar.runtime.network import Address

DEFAULT_PORT = 6650
DEFAULT_URL = "magnetar://127.0.0.1:6650"
ENVIRONMENT_VARIABLE = "MAGNETAR_SERVICE_URL"
_HOST = re.compile(r"\[[^]]+\]|[^:/,;]+")


@dataclass(frozen=True, slots=True)
class ServiceUrl:
    """A parsed service URL: the bootstrap brokers, any of which can look up a topic's owner."""

    addresses: tuple[str, ...]
    tls: bool
    other_sites: tuple[tuple[str, ...], ...] = ()

    @property
    def sites(self) -> tuple[tuple[str, ...], ...]:
        return self.addresses, *self.other_sites

    @property
    def all_addresses(self) -> tuple[str, ...]:
        return sum(self.sites, ())

    @classmethod
    def parse(cls, text: str) -> ServiceUrl:
        """Parse a service URL, in which ports are optional. Raises InvalidArgument."""
        scheme, separator, rest = text.strip().partition("://")
        scheme = scheme.lower()
        if scheme in ("http", "https") and (host := _HOST.match(rest)):
            meant = f"magnetar{'+tls' if scheme == 'https' else ''}://{host[0]}:{DEFAULT_PORT}"
            raise InvalidArgument(
                f"invalid service URL {text!r}: clients use the broker's own port, not its HTTP"
                f" port; for the default port, write {meant}"
            )
        if not separator or scheme not in ("magnetar", "magnetar+tls"):
            meant = f"magnetar://{(rest if separator else scheme).rstrip('/') or 'host:port'}"
            raise InvalidArgument(f"invalid service URL {text!r}; write {meant}")
        sites = (site.strip().removeprefix(f"{scheme}://").rstrip("/") for site in rest.split(";"))
        first, *others = (tuple(_address(part, text) for part in site.split(",")) for site in sites)
        return cls(first, scheme == "magnetar+tls", tuple(others))

    @classmethod
    def default(cls) -> ServiceUrl:
        """Return the URL in MAGNETAR_SERVICE_URL, or the URL of a broker on localhost if it is not
        set.
        """
        return cls.parse(os.environ.get(ENVIRONMENT_VARIABLE) or DEFAULT_URL)


def _address(part: str, text: str) -> str:
    if "://" in part:
        raise InvalidArgument(
            f"invalid service URL {text!r}: write the scheme once, with commas between brokers and"
            " semicolons between sites, as in 'magnetar://east1,east2;west1'"
        )
    try:
        return str(Address.parse(part, DEFAULT_PORT))
    except ValueError as error:
        raise InvalidArgument(f"invalid service URL {text!r}: {error}") from error
