"""Stops other web sites from using a visitor's browser to reach an HTTP port.

Any web page can make the browser send requests to the local machine or its network.
"""

from collections.abc import Awaitable, Callable, Collection
from typing import Any, Final
from urllib.parse import urlsplit

from aiohttp import web

from magnetar.runtime.host_names import host_problem

_OWN: Final = ("same-origin", "none")
"""The `Sec-Fetch-Site` values of requests from this server's pages and from the address bar."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def refuse_other_sites(names: Collection[str] | None) -> Any:
    """Return a middleware that refuses cross-site requests.

    Unless `names` is None, it also refuses the host names that `host_problem` does not accept.
    """

    @web.middleware
    async def refuse(request: web.Request, handler: Handler) -> web.StreamResponse:
        unknown = "" if names is None else host_problem(request.headers.get("Host", ""), names)
        if reason := unknown or _origin_problem(request):
            return web.json_response({"reason": reason}, status=403)
        return await handler(request)

    return refuse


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
