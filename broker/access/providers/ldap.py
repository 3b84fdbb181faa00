"""Checks passwords with an LDAP directory: finds the user, reads the groups, and binds."""

import logging
import math
import re
import ssl
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, override
from urllib.parse import SplitResult, urlsplit

from broker.access.fair_checks import FairChecks
from broker.access.providers import WRONG_PASSWORD, PasswordProvider
from broker.settings import AuthenticationLimits, LdapSettings
from magnetar.errors import ConnectionFailed, InvalidArgument, Unauthorized
from magnetar.identity import Credentials, Identity
from magnetar.runtime.network import is_loopback
from magnetar.runtime.small_files import text_of
from serverlib.runtime.tls import TlsSettings, client_context

with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # pyasn1's old names
    import ldap3
    from ldap3.core import exceptions
    from ldap3.utils.conv import escape_bytes
    from ldap3.utils.dn import parse_dn

ROLE_PREFIX: Final = "ldap:"
"""The prefix of every role that comes from LDAP.

Without the prefix, an LDAP user named `root` would get the cluster's own `root` role.
"""
_ACCOUNT_REFUSED: Final = (
    exceptions.LDAPUnwillingToPerformResult,
    exceptions.LDAPConstraintViolationResult,
)
"""The result codes (53, 19) of FreeIPA and 389 Directory Server for disabled or locked users."""

_log = logging.getLogger(__name__)


class LdapProvider(PasswordProvider):
    """Checks passwords against an LDAP directory.

    It tries the servers in turn, starting with the server that responded most recently.
    """

    def __init__(self, settings: LdapSettings, limits: AuthenticationLimits) -> None:
        if bool(settings.bind_dn) != bool(settings.bind_password_file):
            raise InvalidArgument(
                "--ldap-bind-dn and --ldap-bind-password-file must be given together"
            )
        self._settings = settings
        self._base = _name(settings.base, "--ldap-base")
        self._servers = [_server(url) for url in settings.urls]
        self._groups = [_group(text) for text in settings.group_roles]
        self._tls = _VerifiedTls(settings.trust_certs)
        self._search_password()
        self._timeout_s = math.ceil(limits.timeout_s / len(self._servers))
        self._checks = FairChecks(limits.pending, limits.ldap_threads)

    def accepts(self, credentials: Credentials) -> bool:
        return bool(credentials.password)  # an empty password binds anonymously

    @override
    async def identify(self, credentials: Credentials, peer: str = "") -> Identity | None:
        with self._checks.admitted("", peer, credentials.username) as source:
            return await self._checks.run("", partial(self._check, credentials), source)

    def _check(self, credentials: Credentials) -> Identity | None:
        servers, failures = self._servers, []
        for number, server in enumerate(servers, 1):
            try:
                with self._connected(server) as connection:
                    return self._check_at(connection, credentials)
            except (exceptions.LDAPException, OSError) as error:
                failures.append(f"{server.geturl()}: {error}")
                self._servers = servers[number:] + servers[:number]
        raise ConnectionFailed("; ".join(failures))

    @contextmanager
    def _connected(self, url: SplitResult) -> Iterator[Any]:
        server = ldap3.Server(
            url.hostname,
            url.port,
            use_ssl=url.scheme == "ldaps",
            tls=self._tls,
            get_info=ldap3.NONE,
            connect_timeout=self._timeout_s,
        )
        # Following a referral would send the password to whichever server it names.
        connection = ldap3.Connection(
            server, auto_referrals=False, raise_exceptions=True, receive_timeout=self._timeout_s
        )
        try:
            connection.open()
            local = is_loopback(server.host) and not self._settings.trust_certs
            if not (server.ssl or local or connection.start_tls()):
                raise exceptions.LDAPStartTLSError("the server does not offer StartTLS")
            yield connection
        finally:
            with suppress(exceptions.LDAPException, OSError):
                connection.unbind()
            if connection.socket is not None:
                connection.socket.close()

    def _check_at(self, connection: Any, credentials: Credentials) -> Identity | None:
        account = self._settings.bind_dn
        if account and not _bind(connection, account, self._search_password()):
            raise ConnectionFailed(
                "cannot log in to LDAP: the directory refuses --ldap-bind-dn or its password"
            )
        attribute = self._settings.user_attribute
        connection.search(
            self._base,
            _equals(attribute, credentials.username),
            attributes=[attribute],
            size_limit=2,
        )
        users = [one for one in connection.response if one["type"] == "searchResEntry"]
        if len(users) > 1:
            _log.warning("several LDAP entries have %s=%r", attribute, credentials.username)
        if len(users) != 1:
            return None
        # Directories ignore case and spaces, so the role is spelt as the entry has it.
        entry, name = users[0]["dn"], min(users[0]["raw_attributes"][attribute]).decode()
        roles = {role for role, group in self._groups if _is_member(connection, group, entry, name)}
        try:
            accepted = _bind(connection, entry, credentials.password)
        except _ACCOUNT_REFUSED as error:
            _log.warning("the directory refuses the account %r: %s", entry, error)
            accepted = False
        if not accepted:
            raise Unauthorized(WRONG_PASSWORD)
        return Identity(ROLE_PREFIX + name, groups=tuple(sorted(roles)))

    def _search_password(self) -> str:
        file = self._settings.bind_password_file
        return file and text_of(Path(file)).rstrip("\r\n")


class _VerifiedTls(ldap3.Tls):  # type: ignore[misc]
    """TLS settings for ldap3 that let OpenSSL verify the server's host name.

    ldap3's own check uses a function that Python 3.12 removed.
    """

    def __init__(self, trust_certs: str) -> None:
        super().__init__(validate=ssl.CERT_REQUIRED)
        try:
            self._context = ssl.create_default_context(cafile=trust_certs or None)
        except OSError:  # supports more encodings, and raises a clearer error
            self._context = client_context(TlsSettings(trust_certs=trust_certs))
        self._context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN

    def wrap_socket(self, connection: Any, do_handshake: bool = False) -> None:
        connection.socket = self._context.wrap_socket(
            connection.socket, server_hostname=connection.server.host
        )


def _bind(connection: Any, entry: str, password: str) -> bool:
    try:
        # Pass bytes, because ldap3 rewrites a str with SASLprep.
        return bool(connection.rebind(entry, password.encode(), ldap3.SIMPLE))
    except exceptions.LDAPInvalidCredentialsResult:
        return False


def _is_member(connection: Any, group: str, entry: str, name: str) -> bool:
    ways = _equals("member", entry) + _equals("uniqueMember", entry) + _equals("memberUid", name)
    try:
        connection.search(group, f"(|{ways})", ldap3.BASE)
    except exceptions.LDAPNoSuchObjectResult:
        _log.warning("the group %s of --ldap-group-role does not exist, or is hidden", group)
        return False
    return any(one["type"] == "searchResEntry" for one in connection.response)


def _equals(attribute: str, value: str) -> str:
    return f"({attribute}={escape_bytes(value.encode())})"


def _server(url: str) -> SplitResult:
    with suppress(ValueError):
        parts = urlsplit(url.strip())
        if parts.scheme in ("ldap", "ldaps") and parts.hostname and parts.port != 0:
            return parts
    raise InvalidArgument(
        f"--ldap-url must be ldaps://HOST[:PORT] or ldap://HOST[:PORT], not {url!r}"
    )


def _group(text: str) -> tuple[str, str]:
    role, _, group = text.partition("=")
    return role.strip(), _name(group, "--ldap-group-role ROLE=DN")


def _name(text: str, option: str) -> str:
    # ldap3 requires every `#` to be escaped; RFC 4514 requires it only at the start of a value.
    escaped = re.sub(r"(\\.|=\s*#)|#", lambda found: found[1] or "\\#", text.strip())
    try:
        parts = parse_dn(escaped, strip=True)
    except exceptions.LDAPInvalidDnError:
        raise InvalidArgument(
            f"{option} needs a distinguished name such as ou=people,dc=example,dc=com, not {text!r}"
        ) from None
    return "".join(f"{attribute}={value}{separator}" for attribute, value, separator in parts)
