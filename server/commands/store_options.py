"""The options that name the object stores. `server.object_stores` opens the stores."""

import inspect
from typing import Annotated, Final

import typer

from magnetar.cli.operating.option_groups import option


def without_secret(value: str) -> str:
    """Refuse a URL with a login or a query, which logs and `config show` would print."""
    if "://" in value and not value.startswith("file://") and {"@", "?"} & {*value}:
        raise typer.BadParameter(
            "a store's URL cannot have `@` or `?`; put the keys in a credentials file"
        )
    return value


def _options(store: str, meaning: str, named: str = "") -> tuple[inspect.Parameter, ...]:
    named = named or f"--{store}"

    def one(suffix: str, metavar: str, text: str) -> inspect.Parameter:
        name = f"{store}{suffix}"
        variable = f"MAGNETAR_{name}".upper().replace("-", "_")
        return option(
            name, str, "", metavar=metavar, help=text, envvar=variable, callback=without_secret
        )

    return (
        one("", "FOLDER|URL", meaning),
        one("-endpoint", "URL", f"Server of {named}, if it is not the usual one of AWS."),
        one("-region", "NAME", f"Region of the bucket of {named}."),
        one(
            "-credentials",
            "FILE",
            f"File with aws_access_key_id and aws_secret_access_key for {named}, or aws-role.",
        ),
        one("-trust-certs", "FILE", f"Additional certificate authorities for {named}."),
    )


OBJECT_STORE_OPTIONS: Final = _options(
    "object-store",
    "Folder or s3://BUCKET/PREFIX for offloaded ledgers, the same at all brokers.",
)
STORE_OPTIONS: Final = (
    *OBJECT_STORE_OPTIONS,
    *_options("backup-store", "Folder or s3://BUCKET/PREFIX for backups. Default: --object-store."),
)
ARGUMENT_OPTIONS: Final = (*OBJECT_STORE_OPTIONS, *_options("backup-store", "", "STORE")[1:])
"""For commands whose argument STORE takes the place of --backup-store."""
BackupStore = Annotated[
    str,
    typer.Argument(
        help="Folder or s3://BUCKET/PREFIX that the backups were written to.",
        callback=without_secret,
    ),
]
