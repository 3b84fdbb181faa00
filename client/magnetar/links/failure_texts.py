"""Puts gRPC's connection errors into plain words."""

import re
from typing import Final

NO_ANSWER: Final = "no broker answers at "
REMEDY: Final = "; check that a broker runs there, and that the service URL is right"

_PREAMBLE: Final = re.compile(
    r"failed to connect to all addresses; last error: (?:[A-Z_]+: )?(?:ipv[46]:(\S+): )?"
)
_REASONS: Final = {
    "Connection refused": "the connection was refused",
    "DNS resolution failed": "the host name cannot be resolved",
    "errors resolving": "the host name cannot be resolved",
    "No route to host": "there is no route to the host",
    "Network is unreachable": "the network is unreachable",
    "Failed to connect to remote host": "no connection could be made",
}


def failure_text(address: str, details: str) -> str:
    """Describe a failed call to an address, given the details of gRPC's error."""
    is_from_grpc = "last error: " in details or details.startswith(("DNS ", "errors resolving"))
    for words, reason in _REASONS.items():
        if is_from_grpc and words in details:
            return f"{NO_ANSWER}{address}{_proxy(address, details)}: {reason}"
    return f"{address}: {_PREAMBLE.sub('', details)}"


def _proxy(address: str, details: str) -> str:
    """Name the address that gRPC has tried, if its port shows that it is a proxy's."""
    found = _PREAMBLE.search(details)
    tried = found[1] if found else None
    if not tried or tried.rpartition(":")[2] == address.rpartition(":")[2]:
        return ""
    return f" through the proxy {tried}"
