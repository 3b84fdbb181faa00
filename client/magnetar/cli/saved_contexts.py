"""The contexts file, and the choice of context for a command.

A context is a named set of the environment variables that clients read: the URL, the credentials
and the trusted certificates.
"""

import json
import os
import tempfile
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final, Self

import typer

from magnetar.authentication import PASSWORD_FILE_VARIABLE, PASSWORD_VARIABLE, VARIABLES
from magnetar.cli.parsing.option_sources import source_of
from magnetar.errors import InvalidArgument
from magnetar.runtime.file_sync import make_folder, sync_folder
from magnetar.runtime.small_files import create_durably, is_present, text_of

FILE_VARIABLE: Final = "MAGNETAR_CONTEXTS_FILE"
URL_VARIABLE: Final = "MAGNETAR_SERVICE_URL"
PASSWORDS: Final = (PASSWORD_FILE_VARIABLE, PASSWORD_VARIABLE)
VERSION: Final = 1


def contexts_path() -> Path:
    """Return the path of the contexts file.

    The file is in the user's settings folder, unless MAGNETAR_CONTEXTS_FILE gives another path.
    """
    named = os.environ.get(FILE_VARIABLE)
    return Path(named) if named else Path(typer.get_app_dir("magnetar"), "contexts.json")


@dataclass(slots=True)
class SavedContexts:
    """The content of the contexts file.

    Its methods raise InvalidArgument, whose message never quotes a secret.
    """

    current: str = ""
    contexts: dict[str, dict[str, str]] = field(default_factory=dict, repr=False)

    @classmethod
    def read(cls) -> Self:
        """Read the file. A missing file has no contexts."""
        path = contexts_path()
        try:
            if not is_present(path):
                return cls()
        except PermissionError:  # the home of another user, where `write` fails too
            return cls()
        except OSError as error:
            raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
        try:
            stored = json.loads(text_of(path))
        except json.JSONDecodeError as error:
            raise InvalidArgument(f"cannot read {path}: {error}; correct or delete it") from None
        match stored:
            case {"version": version, "current": str(current), "contexts": dict(contexts)} if (
                version == VERSION and all(map(_is_context, contexts.values()))
            ):
                return cls(current, contexts)
        raise InvalidArgument(
            f"{path} is not a valid contexts file of version {VERSION}; correct or delete it"
        )

    def write(self) -> None:
        """Write the contexts file atomically. Only the file's owner can read it."""
        path = contexts_path().resolve()
        text = json.dumps({"version": VERSION, **asdict(self)}, indent=2) + "\n"
        try:
            make_folder(path.parent, 0o700)
            with tempfile.TemporaryDirectory(dir=path.parent) as folder:
                new = Path(folder, path.name)
                create_durably(new, text.encode())
                new.replace(path)
            sync_folder(path.parent)
        except OSError as error:
            raise InvalidArgument(f"cannot write {path}: {error.strerror}") from error

    def named(self, name: str) -> dict[str, str]:
        """Return the variables of the context with this name."""
        if name not in self.contexts:
            raise InvalidArgument(
                f"there is no context {name!r} (saved: {', '.join(self.contexts) or 'none'});"
                " create it with `magnetar context add`"
            )
        return self.contexts[name]


def _is_context(value: object) -> bool:
    return (
        isinstance(value, dict)
        and URL_VARIABLE in value
        and all(
            name.startswith("MAGNETAR_") and isinstance(text, str) for name, text in value.items()
        )
    )


def apply_context(command: typer.Context, url: str) -> str:
    """Return the service URL to use, and apply the selected saved context.

    This is the callback of `--url`. Applying a context copies its credentials and TLS settings into
    the environment.

    If `--url` is on the command line, a saved context is used only if `--context` is given too.
    Otherwise the context's credentials could be sent to another cluster by accident.
    """
    root, source = command.find_root(), source_of(command, "url")
    name = root.params.get("context_name")
    if source == "COMMANDLINE":
        applies = name and source_of(root, "context_name") == "COMMANDLINE"
    else:
        applies = name or source == "DEFAULT"
    saved = SavedContexts.read() if applies else SavedContexts()
    if not applies or not (name or saved.current):
        return url
    variables = {**saved.named(name or saved.current)}
    saved_url = variables.pop(URL_VARIABLE)
    _export(variables)
    return url if source == "COMMANDLINE" else saved_url


def selected_context(command: typer.Context) -> str:
    """Return the name of the context that a command without `--url` uses, or ""."""
    name: str | None = command.find_root().params.get("context_name")
    return name or ("" if os.environ.get(URL_VARIABLE) else SavedContexts.read().current)


def _export(variables: dict[str, str]) -> None:
    """Export a saved context's environment variables, except those that are already set.

    If the environment already selects an authentication method, the context's token, OAuth2 file,
    user name and password are all skipped.
    """
    overridden = {name for name, value in os.environ.items() if value}
    if overridden.intersection(VARIABLES):
        overridden.update(VARIABLES, PASSWORDS)
    if overridden.intersection(PASSWORDS):
        overridden.update(PASSWORDS)
    os.environ.update({name: variables[name] for name in variables.keys() - overridden})
