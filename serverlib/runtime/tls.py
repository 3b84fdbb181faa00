"""The TLS configuration of a server process, for the connections that it accepts and opens.

The certificate and key files are checked for changes before each handshake, so a renewed
certificate needs no restart. Changed files are used only after they pass an in-memory test
handshake.
"""

import logging
import ssl
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from magnetar.enums import TlsMode
from magnetar.errors import InvalidArgument
from magnetar.runtime.pem import key_kind, load_pair, read_certificates
from serverlib.runtime.log_throttle import LogThrottle

_OTHER_HOST: Final = (62, 64)
_OUT_OF_DATE: Final = (9, 10)
"""OpenSSL's error codes for a certificate that is not yet valid or has expired."""
_ROUND_TRIPS: Final = 3
_GRPC_KEY_KINDS: Final = ("RSA", "P-256", "P-384")

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class TlsSettings:
    """The TLS mode and the paths of the PEM files.

    `trust_certs` is the file of certificate authorities for verifying servers. If it is empty, the
    system's authorities are used. If `client_ca` is set, clients need a certificate from one of the
    authorities in that file.
    """

    certificate: str = ""
    key: str = ""
    trust_certs: str = ""
    client_ca: str = ""
    mode: TlsMode = TlsMode.REQUIRED
    client_certificate: str = ""
    client_key: str = ""

    @property
    def client_pair(self) -> tuple[str, str]:
        """The certificate and the key for connections that this process opens."""
        if self.client_certificate:
            return self.client_certificate, self.client_key or self.client_certificate
        return self.certificate, self.key


@dataclass(frozen=True, slots=True)
class Loaded:
    """A snapshot of the TLS files, both as SSL contexts for asyncio and as PEM bytes for gRPC."""

    client: ssl.SSLContext
    server: ssl.SSLContext
    http_server: ssl.SSLContext
    """The TLS context for the HTTP port.

    Client certificates are optional on this port, so that health checks can connect without one.
    """
    key_and_chain: tuple[bytes, bytes] = field(repr=False)
    client_key_and_chain: tuple[bytes, bytes] = field(repr=False)
    trust_certs: bytes | None
    client_ca: bytes | None


class Tls:
    """The thread-safe TLS configuration of a process, which reloads changed files.

    The constructor raises InvalidArgument if the files fail one of these checks:

    - If `host` is given, the certificate must be valid for that name.
    - If `calls_peers` is true, the process also connects to other servers. It must then have a
      client certificate that it would accept from a client itself.
    - If `uses_grpc` is true, the keys must be of a type that gRPC supports.
    """

    def __init__(
        self,
        settings: TlsSettings,
        host: str = "",
        *,
        calls_peers: bool = False,
        uses_grpc: bool = False,
    ) -> None:
        self.settings = settings
        self.required = settings.mode is TlsMode.REQUIRED
        self._host = host
        self._calls_peers = calls_peers
        self._uses_grpc = uses_grpc
        self._unencrypted = LogThrottle()
        self._failures = LogThrottle()
        self._lock = threading.Lock()
        self._seen = self._contents()
        self._loaded = self._load()

    def current(self) -> Loaded:
        """Return the newest valid version of the files."""
        with self._lock:
            contents = self._contents()
            try:
                if contents != self._seen:
                    self._loaded, self._seen = self._load(), contents
            except InvalidArgument as error:
                # Tried again at the next handshake: the certificate may not be valid yet.
                if self._failures.should_log(str(error)):
                    _log.error("keeping the previous TLS certificate: %s", error)
            return self._loaded

    def admit_plain(self, peer: str) -> bool:
        """Return whether to accept a connection without TLS.

        A warning is logged at most once a minute for each peer.
        """
        if self._unencrypted.should_log(peer):
            outcome = "refused" if self.required else "would be refused with --tls-mode required"
            _log.warning("%s does not use TLS: %s", peer, outcome)
        return not self.required

    def _contents(self) -> dict[str, bytes]:
        files, found = self.settings, {}
        paths = {files.certificate, files.key, *files.client_pair}
        for path in {*paths, files.trust_certs, files.client_ca} - {""}:
            with suppress(OSError):  # loading reports it
                found[path] = Path(path).read_bytes()
        return found

    def _load(self) -> Loaded:
        files = self.settings
        server, http_server = (ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) for _ in range(2))
        for context, verify in ((server, ssl.CERT_REQUIRED), (http_server, ssl.CERT_OPTIONAL)):
            key_and_chain = load_pair(context, files.certificate, files.key)
            if files.client_ca:
                _trust(context, files.client_ca)
                context.verify_mode = verify
        authorities = [
            read_certificates(path) if path else None
            for path in (files.trust_certs, files.client_ca)
        ]
        as_client = load_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), *files.client_pair)
        if self._uses_grpc:
            _check_for_grpc(files.certificate, key_and_chain[1])
            _check_for_grpc(files.client_pair[0], as_client[1])
        expiry = self._test_handshake(http_server)
        _log.info("using the TLS certificate %s, valid until %s", files.certificate, expiry)
        return Loaded(
            client_context(files), server, http_server, key_and_chain, as_client, *authorities
        )

    def _test_handshake(self, context: ssl.SSLContext) -> str:
        """Run an in-memory handshake against `context`, and return the certificate's expiry."""
        files = self.settings
        calling = client_context(
            files if self._calls_peers else TlsSettings(trust_certs=files.trust_certs)
        )
        calling.check_hostname = bool(self._host)
        forth, back = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = calling.wrap_bio(back, forth, server_hostname=self._host or None)
        server = context.wrap_bio(forth, back, server_side=True)
        for side in (client, server) * _ROUND_TRIPS:
            try:
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
            except ssl.SSLError as error:
                if side is client:
                    raise InvalidArgument(
                        f"cannot use {files.certificate}: {explain(error, self._host)}"
                    ) from error
                raise InvalidArgument(
                    f"cannot use {files.client_pair[0]} as this server's client certificate"
                    f" ({error}); it must allow client authentication and come from an authority in"
                    " --tls-client-ca; specify a suitable certificate with"
                    " --tls-client-certificate"
                ) from error
        return str((client.getpeercert() or {})["notAfter"])


def client_context(settings: TlsSettings) -> ssl.SSLContext:
    """Return a context that verifies the server's certificate and host name.

    Raises InvalidArgument.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if settings.trust_certs:
        _trust(context, settings.trust_certs)
    else:
        context.load_default_certs()
    if settings.certificate:
        load_pair(context, *settings.client_pair)
    return context


def explain(error: OSError, host: str) -> str:
    """Explain why the TLS handshake with `host` failed, and how to fix it."""
    if not isinstance(error, ssl.SSLCertVerificationError):
        return f"the TLS handshake failed; check that TLS is on at this port ({error!r})"
    if error.verify_code in _OTHER_HOST:
        return (
            f"the certificate is not for the host {host}; add {host} to its subject alternative"
            " names, or use one of those names in --advertised or --metadata"
        )
    if error.verify_code in _OUT_OF_DATE:
        return f"the {error.verify_message}; renew it, or correct the clock"
    return (
        f"the certificate is not trusted ({error.verify_message}); name the authority that signed"
        " it with --tls-trust-certs"
    )


def _check_for_grpc(path: str, chain: bytes) -> None:
    """Raise InvalidArgument unless gRPC's own TLS library supports the certificate's key."""
    if (kind := key_kind(chain)) not in _GRPC_KEY_KINDS:
        raise InvalidArgument(
            f"cannot use {path}: gRPC does not support its {kind or 'kind of'} key; get a"
            f" certificate with one of these key types: {', '.join(_GRPC_KEY_KINDS)}"
        )


def _trust(context: ssl.SSLContext, path: str) -> None:
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate will do, as in gRPC
    try:
        context.load_verify_locations(cadata=read_certificates(path).decode("ascii"))
    except (ssl.SSLError, UnicodeDecodeError) as error:
        raise InvalidArgument(f"a certificate in {path} is damaged: {error}") from error
