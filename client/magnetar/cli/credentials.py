"""The global authentication options. Their values are passed to clients in the environment."""

import os
from typing import Annotated

import typer

from magnetar.authentication import (
    CERTIFICATE_VARIABLE,
    KEY_VARIABLE,
    OAUTH2_FILE_VARIABLE,
    PASSWORD_FILE_VARIABLE,
    TOKEN_FILE_VARIABLE,
    USERNAME_VARIABLE,
    VARIABLES,
)
from magnetar.cli.parsing.option_sources import source_of
from magnetar.errors import InvalidArgument

TokenFile = Annotated[
    str,
    typer.Option(
        metavar="FILE",
        envvar=TOKEN_FILE_VARIABLE,
        help="File with your token. Alternatively, set MAGNETAR_TOKEN to the token itself.",
    ),
]
Oauth2File = Annotated[
    str,
    typer.Option(
        metavar="FILE",
        envvar=OAUTH2_FILE_VARIABLE,
        help="JSON file with the OAuth2 issuer_url, client_id, client_secret and audience.",
    ),
]
Username = Annotated[
    str,
    typer.Option(
        metavar="NAME",
        envvar=USERNAME_VARIABLE,
        help="Your user name in the brokers' password file or LDAP directory.",
    ),
]
PasswordFile = Annotated[
    str,
    typer.Option(
        metavar="FILE",
        envvar=PASSWORD_FILE_VARIABLE,
        help="File with your password. Alternatively, set MAGNETAR_PASSWORD to the password"
        " itself.",
    ),
]
Certificate = Annotated[
    str,
    typer.Option(
        metavar="FILE", envvar=CERTIFICATE_VARIABLE, help="Your client certificate, for mutual TLS."
    ),
]
Key = Annotated[
    str,
    typer.Option(metavar="FILE", envvar=KEY_VARIABLE, help="Private key for --tls-certificate."),
]


def export(context: typer.Context) -> None:
    """Copy the authentication options from the command line into the environment.

    The options `--token-file`, `--oauth2-file` and `--username` each select an authentication
    method, which overrides any method set in the environment. Raises InvalidArgument if more than
    one of these options is given.
    """
    ours = (*VARIABLES, PASSWORD_FILE_VARIABLE, CERTIFICATE_VARIABLE, KEY_VARIABLE)
    typed = {
        str(option.envvar): context.params[option.name]
        for option in context.command.params
        if option.name
        and option.envvar in ours
        and source_of(context, option.name) == "COMMANDLINE"
    }
    identities = typed.keys() & VARIABLES
    if len(identities) > 1:
        raise InvalidArgument("give only one of --token-file, --oauth2-file and --username")
    if identities:
        for variable in VARIABLES:
            os.environ.pop(variable, None)
    os.environ.update(typed)
