"""`magnetar users`, which maintains the password file for `--users-file`."""

import os
from pathlib import Path
from typing import Annotated

import typer

from magnetar.cli.new_password import read_password
from magnetar.cli.printing import note
from magnetar.cli.server_packages import require_libraries
from magnetar.errors import InvalidArgument
from magnetar.runtime.file_sync import sync_file, sync_folder
from magnetar.runtime.small_files import is_present, text_of

File = Annotated[
    Path,
    typer.Option(
        "--file", metavar="FILE", help="Password file that brokers read with --users-file."
    ),
]
Name = Annotated[
    str, typer.Argument(metavar="NAME", help="User name, which is also the user's role.")
]

app = typer.Typer(
    help="Edit a password file; see also `admin users`.\n\nBrokers read the file with --users-file."
    " To manage the users that are stored in a running cluster, use `magnetar admin users`.",
    no_args_is_help=True,
    rich_markup_mode=None,
    callback=lambda: require_libraries("argon2-cffi"),
)


@app.command("set")
def set_password(name: Name, file: File) -> None:
    """Add a user or change a password.

    The password is read from a prompt or from stdin.

    \b
    magnetar users set alice --file users.txt
    """
    from tenants.users_file import hash_of, name_in, normalized

    name = normalized(name)
    if not name or name_in(name) != name or not name.isprintable():
        raise InvalidArgument(
            f"invalid user name {name!r}: it must be printable and non-empty, and must not contain"
            " a colon, start with # or have spaces at either end"
        )
    _replace(file, name, [f"{name}:{hash_of(read_password())}"])
    note(f"set the password of user {name} in {file}")


@app.command()
def delete(name: Name, file: File) -> None:
    """Remove a user."""
    from tenants.users_file import normalized, read_users

    if normalized(name) not in read_users(file):
        raise InvalidArgument(f"{file} has no user {name!r}")
    _replace(file, normalized(name), [])
    note(f"deleted user {name} from {file}")


@app.command("list")
def list_users(file: File) -> None:
    """Print the names of the users."""
    from tenants.users_file import read_users

    for name in read_users(file):
        typer.echo(name)


def _replace(file: Path, name: str, lines: list[str]) -> None:
    """Replace the user's line in the file atomically, by renaming a temporary file.

    The temporary file also acts as a lock: other edits fail while it exists.
    """
    file = file.resolve()
    new = file.with_name(f"{file.name}.lock")
    try:
        new.touch(0o600, exist_ok=False)
        try:
            if is_present(file):
                lines = [*_other_lines(file, name), *lines]
                status = file.stat()
                os.chown(new, status.st_uid, status.st_gid)
                new.chmod(status.st_mode)
            with new.open("w", encoding="utf-8") as output:
                output.writelines(f"{line}\n" for line in lines)
                output.flush()
                sync_file(output.fileno())
            new.replace(file)
        except BaseException:
            new.unlink()
            raise
        sync_folder(file.parent)
    except FileExistsError:
        raise InvalidArgument(
            f"{file} is being edited by another command; if no other command is running, remove the"
            f" leftover file {new}"
        ) from None
    except OSError as error:
        raise InvalidArgument(f"cannot write {file}: {error.strerror}") from error


def _other_lines(file: Path, name: str) -> list[str]:
    from tenants.users_file import name_in, read_users

    read_users(file)  # refuses a file of another kind
    return [line for line in text_of(file).splitlines() if name_in(line) != name]
