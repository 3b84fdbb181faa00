"""The options of access control, which several server commands share."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Annotated, Any, Final

import typer

from magnetar.enums import AccessControlMode


def _option(name: str, kind: Any, default: object, **details: Any) -> inspect.Parameter:
    option = typer.Option(f"--{name}", **details)
    return inspect.Parameter(
        name.replace("-", "_"), inspect.Parameter.KEYWORD_ONLY, default=default,
        annotation=Annotated[kind, option])


def _text(name: str, metavar: str, meaning: str, default: str = "") -> inspect.Parameter:
    return _option(name, str, default, metavar=metavar, help=meaning)


def _texts(name: str, metavar: str, meaning: str) -> inspect.Parameter:
    return _option(
        name, list[str] | None, None, metavar=metavar, help=f"{meaning}; may be repeated.")


OPTIONS: Final = (
    _option(
        "access-control", AccessControlMode, AccessControlMode.OFF,
        help="Authenticate clients, and log or refuse those without permission."),
    _texts("superuser", "ROLE", "May do everything"),
    _text("token-key", "FILE",
          "Checks tokens: a secret, a public key, a folder of these, or env:NAME for a variable."),
    _text("token-algorithm", "NAME", "The algorithm to accept, if a key is for several."),
    _text("token-audience", "NAME", "Tokens of --token-key must be for this audience."),
    _text("token-issuer", "NAME", "Tokens of --token-key must come from this issuer."),
    _texts("oidc-issuer", "URL", "Accept tokens of this OpenID Connect provider"),
    _text("oidc-audience", "NAME", "Its tokens must be for this audience."),
    _text("oidc-jwks-url", "URL", "Its keys, if it offers no discovery."),
    _text("oidc-role-claim", "CLAIM", "The claim that has the role.", "sub"),
    _text("oidc-groups-claim", "CLAIM", "A claim with more roles, such as realm_access.roles."),
    _text("certificate-role", "cn|dns|uri|email",
          "Accept client certificates; this name in them is the role."),
    _text("users-file", "FILE", "Accept the passwords in this file of `magnetar users`."),
    _texts("ldap-url", "URL", "Accept the passwords of this LDAP server"),
    _text("ldap-base", "DN", "Users are searched for below this entry."),
    _text("ldap-user-attribute", "NAME", "The attribute that has the user name.", "uid"),
    _text("ldap-bind-dn", "DN", "The account that searches; without one, searches are anonymous."),
    _text("ldap-bind-password-file", "FILE", "The password of that account."),
    _texts("ldap-group-role", "ROLE=DN", "Members of this group have the role"),
    _text("ldap-trust-certs", "FILE", "Certificate authorities for LDAP instead of the system's."),
    _texts("authentication-provider", "NAME[=ARGUMENT]", "Also ask this installed plug-in"),
)


def with_access_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add `OPTIONS` to a command, which finds their values in `context.params`."""
    own = inspect.signature(command, eval_str=True)

    @functools.wraps(command)
    def run(**given: object) -> None:
        command(**{name: given[name] for name in own.parameters})

    vars(run)["__signature__"] = own.replace(parameters=[*own.parameters.values(), *OPTIONS])
    return run
