"""Builds access control from the settings.

A provider's libraries are imported only if the provider is configured.
"""

from collections.abc import Iterator
from typing import Final

from broker.access.authenticator import Authenticator
from broker.access.authorizer import Authorizer
from broker.access.control import ALL_TENANTS, AccessControl
from broker.access.providers.stored_users import StoredUsersProvider
from broker.access.scram_guard import ScramGuard
from broker.access.signatures import Signatures
from broker.settings import AccessSettings
from magnetar.enums import AccessControlMode
from magnetar.errors import InvalidArgument
from magnetar.identity import Provider
from magnetar.ids import BrokerId
from magnetar.runtime.clock import Clock
from magnetar.topic import check_name
from metadata.cluster import ClusterKeys
from metadata.store import MetadataStore
from tenants.grants import GrantCache
from tenants.secret_cipher import SecretCipher
from tenants.user_cache import UserCache

STORED_PASSWORDS: Final = "passwords of stored users"


def access_control(
    settings: AccessSettings,
    store: MetadataStore,
    keys: ClusterKeys,
    broker_id: BrokerId,
    clock: Clock,
) -> AccessControl:
    """Create the access control for a broker.

    Raises InvalidArgument for invalid settings or files.
    """
    users = UserCache(store)
    scram = ScramGuard(keys, settings.limits, clock)
    if settings.mode is AccessControlMode.OFF:
        return AccessControl(users=users, scram=scram)  # SCRAM always needs a user
    from broker.access.broker_tokens import BrokerTokens

    providers = dict(providers_of(settings, clock, users))
    if [*providers] == [STORED_PASSWORDS] and not settings.superusers:
        raise InvalidArgument(
            f"no authentication is configured: --access-control {settings.mode} needs --token-key,"
            " --oidc-issuer, --certificate-role, --users-file, --ldap-url or"
            " --authentication-provider, or a --superuser who is a stored user; to create a token"
            " key, run `magnetar token create-key FILE`"
        )
    return AccessControl(
        settings.mode,
        settings.superusers,
        Authenticator(providers, settings.limits, clock),
        GrantCache(store),
        clock,
        BrokerTokens(keys, broker_id, clock),
        metrics_roles=settings.metrics_roles,
        replication_roles=[*map(_role_and_tenant, settings.replication_roles)],
        authorizer=_authorizer(settings, clock),
        scram=scram,
        users=users,
        signatures=Signatures(users, SecretCipher(settings.secrets_key), settings.limits, clock),
    )


def _authorizer(settings: AccessSettings, clock: Clock) -> Authorizer | None:
    if not settings.authorization_plugin:
        return None
    from broker.access.providers.plugins import load_authorization_provider

    name, _, argument = settings.authorization_plugin.partition("=")
    return Authorizer(name, load_authorization_provider(name, argument), settings.limits, clock)


def _role_and_tenant(text: str) -> tuple[str, str]:
    role, _, tenant = text.rpartition("=")
    if not role or not tenant:
        raise InvalidArgument(
            f"invalid --replication-role {text!r}: expected ROLE=TENANT, or ROLE={ALL_TENANTS} for"
            " all tenants"
        )
    if tenant != ALL_TENANTS:
        check_name(tenant, "tenant")
    return role, tenant


def providers_of(
    settings: AccessSettings, clock: Clock, users: UserCache | None = None
) -> Iterator[tuple[str, Provider]]:
    """Yield the configured authentication providers in the order in which they are tried.

    Each provider is paired with a description of the credentials that it accepts.
    """
    for text in settings.plugins:
        from broker.access.providers.plugins import load_provider

        name, _, argument = text.partition("=")
        yield f"credentials of {name}", load_provider(name, argument)
    for issuer in settings.oidc.issuers:
        from broker.access.providers.oidc import OidcProvider

        yield f"tokens of {issuer}", OidcProvider(issuer, settings.oidc, settings.limits, clock)
    if settings.token_key:
        from broker.access.providers.token_keys import TokenKeysProvider

        yield "tokens of `magnetar token create`", TokenKeysProvider(settings, clock)
    if settings.certificate_role:
        from broker.access.providers.certificates import CertificateProvider

        yield "client certificates", CertificateProvider(settings.certificate_role)
    file = None
    if settings.users_file:
        from broker.access.providers.users_file import UsersFileProvider

        file = UsersFileProvider(settings.users_file, settings.limits)
    if users is not None:  # before the file, which is slow for the names that it lacks
        is_in_file = file.has if file else lambda _: False
        yield STORED_PASSWORDS, StoredUsersProvider(users, settings.limits, is_in_file)
    if file:
        yield "passwords", file
    if settings.ldap.urls:
        from broker.access.providers.ldap import LdapProvider

        yield "LDAP passwords", LdapProvider(settings.ldap, settings.limits)
