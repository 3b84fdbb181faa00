"""The access control options that several server commands share."""

import re
from typing import Final

import typer

from magnetar.cli.operating.option_groups import option, text, texts
from magnetar.cli.parsing.host_names import only_host_names
from magnetar.cli.parsing.option_sources import source_of
from magnetar.enums import AccessControlMode
from magnetar.errors import InvalidArgument
from magnetar.runtime.network import is_loopback


def _whole_group_roles(context: typer.Context, values: list[str] | None) -> list[str] | None:
    """Rejoin the ROLE=DN values of `--ldap-group-role` if they come from the environment.

    Click splits an environment variable at spaces, but an LDAP distinguished name (DN) may contain
    spaces.
    """
    if not values or source_of(context, "ldap_group_role") != "ENVIRONMENT":
        return values
    return re.split(r" (?=[^=, ]+=[^=, ]+=)", " ".join(values))


_LOGIN_OPTIONS: Final = (
    texts("superuser", "ROLE", "Role that has all permissions"),
    texts("metrics-role", "ROLE", "Role that may read /metrics, besides superusers"),
    texts(
        "replication-role",
        "ROLE=TENANT",
        "Allow a peer with this role to replicate the tenant (* for all tenants) to this cluster",
    ),
    text(
        "token-key",
        "FILE",
        "Key that verifies tokens: a secret, a public key, a folder of keys, or env:NAME for an"
        " environment variable.",
    ),
    text("token-algorithm", "NAME", "Token algorithm to accept, if the key supports several."),
    text("token-audience", "NAME", "Required audience of tokens verified with --token-key."),
    text("token-issuer", "NAME", "Required issuer of tokens verified with --token-key."),
    texts("oidc-issuer", "URL", "Accept tokens from this OpenID Connect provider"),
    text("oidc-audience", "NAME", "Required audience of OpenID Connect tokens."),
    text("oidc-jwks-url", "URL", "URL of the provider's keys, if it does not support discovery."),
    text("oidc-role-claim", "CLAIM", "Claim that contains the role.", "sub"),
    text("oidc-groups-claim", "CLAIM", "Claim with additional roles, such as realm_access.roles."),
    text(
        "oidc-token-file", "FILE", "File with a bearer token for downloading the provider's keys."
    ),
    text(
        "oidc-trust-certs",
        "FILE",
        "Certificate authorities for the provider instead of the system's.",
    ),
    text(
        "certificate-role",
        "cn|dns|uri|email",
        "Authenticate clients by certificate, and use this field as the role.",
    ),
    text(
        "users-file", "FILE", "Authenticate users against this file, written by `magnetar users`."
    ),
    texts("ldap-url", "URL", "Authenticate users against this LDAP server"),
    text("ldap-base", "DN", "LDAP entry below which to search for users."),
    text("ldap-user-attribute", "NAME", "LDAP attribute that contains the user name.", "uid"),
    text("ldap-bind-dn", "DN", "LDAP account for searches. Default: anonymous."),
    text("ldap-bind-password-file", "FILE", "File with the password for --ldap-bind-dn."),
    option(
        "ldap-group-role",
        list[str] | None,
        None,
        metavar="ROLE=DN",
        callback=_whole_group_roles,
        help="Give the role to the members of this LDAP group; can be repeated.",
    ),
    text("ldap-trust-certs", "FILE", "Certificate authorities for LDAP instead of the system's."),
    texts(
        "authentication-provider",
        "NAME[=ARGUMENT]",
        "Also authenticate with this installed plug-in",
    ),
    text(
        "authorization-provider",
        "NAME[=ARGUMENT]",
        "Ask this installed plug-in about permissions before the grants.",
    ),
)
ACCESS_OPTIONS: Final = (
    option(
        "access-control",
        AccessControlMode | None,
        None,
        help="Authenticate clients, and log or refuse those without permission. Required with a"
        " --host beyond loopback or an option for logins; otherwise off by default.",
    ),
    option(
        "allowed-host",
        list[str] | None,
        None,
        metavar="NAME",
        callback=only_host_names,
        help="Also accept this host name over HTTP and WebSocket while access control is not"
        " enforced; can be repeated.",
    ),
    *_LOGIN_OPTIONS,
)
SECRETS_KEY: Final = text(
    "secrets-key",
    "FILE",
    "Key that encrypts the secrets of access keys, the same at all brokers. A standalone server"
    " creates one in its data folder by default.",
)


def require_access_choice(context: typer.Context, host: str) -> None:
    """Raise InvalidArgument if a server on `host` would be open although nobody has chosen that."""
    given = context.params
    if given["access_control"] is not None:
        return
    variable = f"{context.auto_envvar_prefix}_ACCESS_CONTROL"
    for one in _LOGIN_OPTIONS:
        if given[one.name] and given[one.name] != one.default:
            raise InvalidArgument(
                f"--{one.name.replace('_', '-')} has no effect without access control; add"
                f" --access-control enforce, or set {variable}=enforce"
            )
    if not is_loopback(host):
        raise InvalidArgument(
            f"other machines can reach --host {host}, so choose who may use this server: add"
            " --access-control enforce to require logins, or --access-control off to let anybody"
            f" read, change and delete everything; the variable is {variable}"
        )
