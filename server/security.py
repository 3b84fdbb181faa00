"""Builds TLS, access control and metadata logins from a process's security options."""

import os
import secrets
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from broker.access.opening import access_control
from broker.protocols.http.credentials import authorize_pages
from broker.settings import AccessSettings, LdapSettings, OidcSettings
from magnetar.enums import AccessControlMode, TlsMode
from magnetar.errors import InvalidArgument
from magnetar.ids import BrokerId
from magnetar.links.trust import TRUST_VARIABLE
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.cluster import CLUSTER_KEY_BYTES, ClusterKeys
from metadata.credentials import ZooKeeperLogins, read_logins
from metadata.embedded.store import DEFAULT_SESSION_TIMEOUT_S
from metadata.open import open_store
from metadata.store import MetadataStore
from server.open_metadata import require_closed, require_login
from serverlib.http_server import PortGuard
from serverlib.runtime.tcp import TcpNetwork
from serverlib.runtime.tls import Tls, TlsSettings, client_context


@dataclass(frozen=True, slots=True)
class Security:
    """The security settings of a process. Everything is off by default."""

    access: AccessSettings = field(default_factory=AccessSettings)
    tls: TlsSettings = field(default_factory=TlsSettings)
    tls_port: int | None = None
    plain_storage: bool = False
    logins: ZooKeeperLogins = ()
    allows_open_metadata: bool = False

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> Security:
        """Build the security settings from a command's options. Missing options get their defaults.

        Raises InvalidArgument for invalid options.
        """
        return cls(
            access_settings(options) if "access_control" in options else AccessSettings(),
            _tls_settings(options),
            options.get("tls_port"),
            options.get("plain_storage", False),
            read_logins(options.get("metadata_credentials", "")),
            options.get("allow_open_metadata", False),
        )

    def load_tls(
        self, known_as: Address | None = None, *, calls_peers: bool = False, uses_grpc: bool = False
    ) -> Tls | None:
        """Load the TLS files, or return None if there is no certificate. Raises InvalidArgument."""
        if not self.tls.certificate:
            return None
        host = "" if known_as is None else known_as.host
        return Tls(self.tls, host, calls_peers=calls_peers, uses_grpc=uses_grpc)

    def network(self, tls: Tls | None) -> TcpNetwork:
        """Return the network for connections to bookies and to the metadata server."""
        return TcpNetwork(tls=None if self.plain_storage else tls)

    @asynccontextmanager
    async def session(
        self, url: str, tls: Tls | None, timeout_s: float = DEFAULT_SESSION_TIMEOUT_S
    ) -> AsyncIterator[MetadataStore]:
        """Open a metadata session for the duration of an `async with` block.

        A `zk+tls://` URL uses TLS even if `tls` is None.
        """
        store = await open_store(
            url,
            network=self.network(tls),
            clock=SystemClock(),
            session_timeout_s=timeout_s,
            logins=self.logins,
            tls=lambda: client_context(self.tls) if tls is None else tls.current().client,
        )
        try:
            yield store
        finally:
            await store.close()

    @asynccontextmanager
    async def server_session(
        self, url: str, tls: Tls | None, timeout_s: float
    ) -> AsyncIterator[MetadataStore]:
        """Open the metadata session of a broker or bookie.

        Raises InvalidArgument if open metadata would defeat the server's access control.
        """
        must_be_closed = (
            self.access.mode is AccessControlMode.ENFORCE and not self.allows_open_metadata
        )
        if must_be_closed and not self.logins:
            require_login(url)
        async with self.session(url, tls, timeout_s) as store:
            if must_be_closed:
                anonymous = replace(self, logins=())
                await require_closed(url, store, lambda: anonymous.session(url, tls, timeout_s))
            yield store

    @contextmanager
    def guard(
        self, store: MetadataStore, tls: Tls | None, names: Collection[str] | None
    ) -> Iterator[PortGuard]:
        """Yield the access check for the HTTP port of a bookie or metadata server.

        The check applies the same access control as brokers do.
        """
        no_brokers = ClusterKeys(secrets.token_bytes(CLUSTER_KEY_BYTES))  # they never call it
        access = access_control(self.access, store, no_brokers, BrokerId(""), SystemClock())
        try:
            yield PortGuard(tls, (authorize_pages(lambda: access),), names)
        finally:
            access.stop()


def access_settings(options: Mapping[str, Any]) -> AccessSettings:
    """Build access settings from the options in `server.commands.access_options`."""

    def repeated(name: str) -> tuple[str, ...]:
        return tuple(options[name] or ())

    return AccessSettings(
        mode=AccessControlMode(options["access_control"] or AccessControlMode.OFF),
        allowed_hosts=repeated("allowed_host"),
        token_key=options["token_key"],
        token_algorithm=options["token_algorithm"],
        token_audience=options["token_audience"],
        token_issuer=options["token_issuer"],
        superusers=repeated("superuser"),
        certificate_role=options["certificate_role"],
        users_file=options["users_file"],
        plugins=repeated("authentication_provider"),
        oidc=OidcSettings(
            issuers=repeated("oidc_issuer"),
            audience=options["oidc_audience"],
            jwks_url=options["oidc_jwks_url"],
            role_claim=options["oidc_role_claim"],
            groups_claim=options["oidc_groups_claim"],
            token_file=options["oidc_token_file"],
            trust_certs=options["oidc_trust_certs"],
        ),
        ldap=LdapSettings(
            urls=repeated("ldap_url"),
            base=options["ldap_base"],
            user_attribute=options["ldap_user_attribute"],
            bind_dn=options["ldap_bind_dn"],
            bind_password_file=options["ldap_bind_password_file"],
            group_roles=repeated("ldap_group_role"),
            trust_certs=options["ldap_trust_certs"],
        ),
        metrics_roles=repeated("metrics_role"),
        replication_roles=repeated("replication_role"),
        authorization_plugin=options["authorization_provider"],
        secrets_key=options.get("secrets_key", ""),
    )


def _tls_settings(options: Mapping[str, Any]) -> TlsSettings:
    certificate = options["tls_certificate"]
    for name in ("tls_key", "tls_client_ca", "tls_client_certificate", "tls_mode", "tls_port"):
        if not certificate and options.get(name) not in (None, ""):
            raise InvalidArgument(f"--{name.replace('_', '-')} needs --tls-certificate")
    if options.get("tls_client_key") and not options["tls_client_certificate"]:
        raise InvalidArgument("--tls-client-key needs --tls-client-certificate")
    mode = TlsMode(options.get("tls_mode") or TlsMode.REQUIRED)
    if mode is TlsMode.PERMISSIVE and "tls_port" in options and options["tls_port"] is None:
        raise InvalidArgument(
            "--tls-mode permissive needs --tls-port, such as 6651: gRPC cannot serve TLS and plain"
            " connections on one port"
        )
    if options.get("certificate_role") and not options["tls_client_ca"]:
        raise InvalidArgument(
            "--certificate-role needs --tls-client-ca, the CA certificate for verifying clients"
        )
    return TlsSettings(
        certificate=certificate,
        key=options["tls_key"] or certificate,
        trust_certs=options["tls_trust_certs"] or os.environ.get(TRUST_VARIABLE, ""),
        client_ca=options.get("tls_client_ca", ""),
        mode=mode,
        client_certificate=options.get("tls_client_certificate", ""),
        client_key=options.get("tls_client_key", ""),
    )
