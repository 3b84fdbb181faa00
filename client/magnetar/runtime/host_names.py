"""The host names under which a port without a login may be reached.

With DNS rebinding, a web page points its own name at a server in the visitor's network, and the
browser lets it read the responses. Such a request has the page's name in its Host header.
"""

from collections.abc import Collection
from ipaddress import ip_address
from urllib.parse import urlsplit


def host_problem(header: str, names: Collection[str]) -> str:
    """Return why a request with this Host header is refused, or "".

    IP addresses, localhost with its subdomains, and `names` are accepted.
    """
    try:
        host = (urlsplit(f"//{header}").hostname or "").rstrip(".")
    except ValueError:
        return f"invalid Host header {header!r}; expected HOST or HOST:PORT"
    if not host or _is_address(host) or f".{host}".endswith(".localhost"):
        return ""
    if any(host == name.lower().rstrip(".") for name in names):
        return ""
    return (
        f"unknown host name {host!r} on a port that needs no login; use an IP address, or start the"
        " server with --allowed-host NAME"
    )


def _is_address(host: str) -> bool:
    try:
        ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True
