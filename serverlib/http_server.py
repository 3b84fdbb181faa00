"""The HTTP port for operators, which every process has."""

import logging
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final, override

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError, LineTooLong

from magnetar.identity import MAX_TOKEN_CHARACTERS
from magnetar.runtime.network import Address
from serverlib.origin_check import Handler, refuse_other_sites
from serverlib.runtime.log_throttle import LogThrottle
from serverlib.runtime.ports import EVERY_INTERFACE, cannot_listen, open_every_interface
from serverlib.runtime.tls import Tls
from serverlib.runtime.tls_server import TlsServer

HEALTH_CHECKS: Final = ("/healthz", "/readyz")
"""The health check paths, which are served over plain HTTP even if the port uses TLS.

These pages reveal no secret, and many probes cannot use TLS.
"""
READ_BUFFER_BYTES: Final = 32 << 10
"""aiohttp stops reading a body that nobody has asked for at twice this size."""
MAX_HEADER_BYTES: Final = MAX_TOKEN_CHARACTERS + 8_192


@dataclass(frozen=True, slots=True)
class PortGuard:
    """What protects an HTTP port. `open_admin_port` explains `names`."""

    tls: Tls | None = None
    middlewares: tuple[Any, ...] = ()
    names: Collection[str] | None = ()


UNGUARDED: Final = PortGuard()


class _OneLine(logging.Filter):
    """A log filter that shortens aiohttp's traceback for a malformed request to one line.

    The line is rate-limited. A typical cause of malformed requests is a gRPC client that uses the
    wrong port.
    """

    def __init__(self) -> None:
        super().__init__()
        self._throttle = LogThrottle()

    @override
    def filter(self, record: logging.LogRecord) -> bool:
        error = record.exc_info[1] if record.exc_info else None
        if not isinstance(error, HttpProcessingError):
            return True
        host = str(record.args[0]) if isinstance(record.args, tuple) and record.args else ""
        record.exc_info, record.args = None, (host,)
        record.levelno, record.levelname = logging.WARNING, logging.getLevelName(logging.WARNING)
        if isinstance(error, LineTooLong):
            record.msg = (
                "%s sent a URL or header that is too long; a token may have"
                f" {MAX_TOKEN_CHARACTERS} characters"
            )
            return self._throttle.should_log(f"{host} too long")
        record.msg = (
            "%s does not use HTTP/1 on this HTTP port; clients must connect to a broker's client"
            " port, by default 6650"
        )
        return self._throttle.should_log(host)


_one_line = _OneLine()


class _TlsSite(web.BaseSite):
    """Serves HTTPS and HTTP on one port. `_require` decides which requests need TLS."""

    def __init__(self, runner: web.AppRunner, address: Address, tls: Tls) -> None:
        super().__init__(runner)
        self._address = address
        self._tls = tls

    @property
    @override
    def name(self) -> str:
        return f"https://{self._address}"

    @override
    async def start(self) -> None:
        await super().start()
        assert self._runner.server is not None
        self._server = TlsServer(  # type: ignore[assignment]
            self._address,
            self._runner.server,
            lambda: self._tls.current().http_server,
            admit_plain=lambda _host: True,
        )


def _require(tls: Tls) -> Any:
    @web.middleware
    async def require(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path in HEALTH_CHECKS:
            return await handler(request)
        # Not `request.secure`, which believes the scheme in the request line.
        if request.get_extra_info("ssl_object") is None:
            if not tls.admit_plain(f"the HTTP client {request.remote}"):
                return web.json_response(
                    {"reason": "this port requires TLS; begin the URL with https://"}, status=400
                )
        elif tls.settings.client_ca and not request.get_extra_info("peercert"):
            return web.json_response(
                {
                    "reason": "this port requires a client certificate; with curl, add --cert FILE"
                    " --key FILE"
                },
                status=403,
            )
        return await handler(request)

    return require


def admin_runner(application: web.Application) -> web.AppRunner:
    """Create the aiohttp runner that serves `application` on a process's admin HTTP port.

    Pass the result to `open_admin_port`.
    """
    return web.AppRunner(
        application,
        access_log=None,
        max_field_size=MAX_HEADER_BYTES,
        read_bufsize=READ_BUFFER_BYTES,
    )


async def open_admin_port(
    runner: web.AppRunner,
    address: Address,
    names: Collection[str] | None = (),
    tls: Tls | None = None,
) -> Address:
    """Start serving HTTP at `address`, and return the address with the actual port.

    `names` are the host names to accept besides localhost. None accepts all, which is only for a
    port that needs a login. Raises OSError if the port cannot be opened.
    """
    runner.app.middlewares.insert(0, refuse_other_sites(names))
    logging.getLogger("aiohttp.server").addFilter(_one_line)
    if tls is not None:
        runner.app.middlewares.insert(0, _require(tls))
    await runner.setup()
    try:
        site: web.BaseSite = (
            _TlsSite(runner, address, tls)
            if tls is not None
            else web.SockSite(runner, open_every_interface(address.port))
            if address.host == EVERY_INTERFACE
            else web.TCPSite(runner, address.host, address.port)
        )
        await site.start()
    except OSError as error:
        raise cannot_listen(address, "--http-port", error) from error
    return Address(address.host, runner.addresses[0][1])
