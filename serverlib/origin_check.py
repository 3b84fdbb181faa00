"""Stops other web sites from using a visitor's browser to reach an HTTP port.

Any web page can make the browser send requests to the local machine or its network. With DNS
rebinding, the page can even read the responses. A rebinding request has the attacker's host name in
its Host header. A port on the loopback interface therefore also checks that header.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from ipaddress import ip_address
from typing import Any, Final
from urllib.parse import urlsplit

from aiohttp import web

from magnetar.runtime.network import Address

LOCALHOST: Final = "localhost"
_OWN: Final = ("same-origin", "none")
"""The `Sec-Fetch-Site` values of requests from this server's pages and from the address bar."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def refuse_other_sites(listen: Address, names: Collection[str] = ()) -> Any:
    """Return a middleware that refuses cross-site requests.

    If `listen` is a loopback address, the middleware also checks the Host header. The host must
    then be an IP address, localhost, a subdomain of localhost, or a name in `names`.
    """
    known = {LOCALHOST, *(name.lower() for name in names)} if _is_loopback(listen.host) else None

    @web.middleware
    async def refuse(request: web.Request, handler: Handler) -> web.StreamResponse:
        reason = _name_problem(request, known) or _origin_problem(request)
        if reason:
            return web.json_response({"reason": reason}, status=403)
        return await handler(request)

    return refuse


def _name_problem(request: web.Request, known: Collection[str] | None) -> str:
    host = _host_of(f"//{request.headers.get('Host', '')}")
    if known is None or not host or host in known or _is_address(host):
        return ""
    if host.endswith(f".{LOCALHOST}"):
        return ""
    return (
        f"unknown host name {host} on a port for this machine only; use localhost, or name it with"
        " --advertised"
    )


def _origin_problem(request: web.Request) -> str:
    site = request.headers.get("Sec-Fetch-Site")
    origin = request.headers.get("Origin")
    if site is not None:
        followed_link = request.method == "GET" and (
            request.headers.get("Sec-Fetch-Mode") == "navigate"
            and request.headers.get("Sec-Fetch-Dest") == "document"
        )
        allowed = site in _OWN or followed_link
    else:
        allowed = origin is None or (
            urlsplit(origin).netloc.lower() == request.headers.get("Host", "").lower()
        )
    return (
        "" if allowed else "cross-site request refused: pages of another site may not use this port"
    )


def _host_of(url: str) -> str:
    try:
        return (urlsplit(url).hostname or "").rstrip(".")
    except ValueError:
        return "?"


def _is_address(host: str) -> bool:
    try:
        ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True


def _is_loopback(host: str) -> bool:
    return host == LOCALHOST or (
        _is_address(host) and ip_address(host.partition("%")[0]).is_loopback
    )
