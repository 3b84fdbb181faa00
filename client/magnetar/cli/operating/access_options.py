"""The options of access control, which several server commands share."""

from __future__ import annotations

import re
from typing import Final

import typer

from magnetar.cli.operating.option_groups import option, text, texts
from magnetar.cli.parsing.option_sources import source_of
from magnetar.enums import AccessControlMode


def _whole_group_roles(context: typer.Context, values: list[str] | None) -> list[str] | None:
    """A variable is split at white space, which names of groups have too."""
    if not values or source_of(context, "ldap_group_role") != "ENVIRONMENT":
        return values
    return re.split(r" (?=[^=, ]+=[^=, ]+=)", " ".join(values))


ACCESS_OPTIONS: Final = (
    option(
        "access-control",
        AccessControlMode,
        AccessControlMode.OFF,
        help="Authenticate clients, and log or refuse those without permission.",
    ),
    texts("superuser", "ROLE", "May do everything"),
    texts("metrics-role", "ROLE", "Only this role and superusers may read /metrics"),
    texts(
        "replication-role",
        "ROLE=TENANT",
        "A peer with this role may replicate the tenant to this cluster, or all with *",
    ),
    option(
        "protect-limits",
        bool,
        False,
        help="Only superusers may change max_* and backlog quotas, or delete a topic or namespace"
        " that has limits of its own.",
    ),
    text(
        "token-key",
        "FILE",
        "Checks tokens: a secret, a public key, a folder of these, or env:NAME for a variable.",
    ),
    text("token-algorithm", "NAME", "The algorithm to accept, if a key is for several."),
    text("token-audience", "NAME", "Tokens of --token-key must be for this audience."),
    text("token-issuer", "NAME", "Tokens of --token-key must come from this issuer."),
    texts("oidc-issuer", "URL", "Accept tokens of this OpenID Connect provider"),
    text("oidc-audience", "NAME", "Its tokens must be for this audience."),
    text("oidc-jwks-url", "URL", "Its keys, if it offers no discovery."),
    text("oidc-role-claim", "CLAIM", "The claim that has the role.", "sub"),
    text("oidc-groups-claim", "CLAIM", "A claim with more roles, such as realm_access.roles."),
    text("oidc-token-file", "FILE", "A bearer token for downloading its keys."),
    text("oidc-trust-certs", "FILE", "Certificate authorities for it instead of the system's."),
    text(
        "certificate-role",
        "cn|dns|uri|email",
        "Accept client certificates; this name in them is the role.",
    ),
    text("users-file", "FILE", "Accept the passwords in this file of `magnetar users`."),
    texts("ldap-url", "URL", "Accept the passwords of this LDAP server"),
    text("ldap-base", "DN", "Users are searched for below this entry."),
    text("ldap-user-attribute", "NAME", "The attribute that has the user name.", "uid"),
    text("ldap-bind-dn", "DN", "The account that searches; without one, searches are anonymous."),
    text("ldap-bind-password-file", "FILE", "The password of that account."),
    option(
        "ldap-group-role",
        list[str] | None,
        None,
        metavar="ROLE=DN",
        callback=_whole_group_roles,
        help="Members of this group have the role; may be repeated.",
    ),
    text("ldap-trust-certs", "FILE", "Certificate authorities for LDAP instead of the system's."),
    texts("authentication-provider", "NAME[=ARGUMENT]", "Also ask this installed plug-in"),
)
