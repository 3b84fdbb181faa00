"""Reads and restarts the systemd units of this host's brokers and bookies."""

import os
import pwd
import re
import shlex
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from magnetar.errors import InvalidArgument, RequestFailed

KINDS: Final = ("bookie", "broker")
COMMAND_LIMIT_S: Final = 600.0
_PROPERTIES: Final = (
    "Id,ActiveState,UnitFileState,User,Group,SupplementaryGroups,WorkingDirectory,Environment,"
    "EnvironmentFiles,ExecStart"
)
_COMMAND: Final = re.compile(r"\{ path=(.*?) ; argv\[\]=\S+ (.*?) ; ignore_errors=")
_ASSIGNMENT: Final = re.compile(
    r"""^[ \t]*(\w+)[ \t]*=[ \t]*(?:'([^']*)'|"((?:\\.|[^"\\])*)"|((?:\\.|[^\n\\])*))""",
    re.MULTILINE | re.DOTALL,
)


@dataclass(frozen=True, slots=True)
class Unit:
    """A unit as its next start would run it. `is_stopped` is false for one that has failed."""

    name: str
    is_stopped: bool
    program: Path
    arguments: Sequence[str]
    environment: Mapping[str, str]
    folder: str
    user: str
    group: str
    more_groups: Sequence[str]

    def run(self, program: Path, *more: str) -> subprocess.CompletedProcess[str]:
        """Run another program with this unit's arguments, user and environment."""
        user = group = None
        groups: list[int | str] | None = None
        if self.user:
            entry = pwd.getpwuid(int(self.user)) if self.user.isdigit() else pwd.getpwnam(self.user)
            user, group = entry.pw_uid, self.group or entry.pw_gid
            groups = [*os.getgrouplist(entry.pw_name, entry.pw_gid), *self.more_groups]
        return subprocess.run(
            [program, *self.arguments, *more],
            env={"PATH": os.defpath, **self.environment},
            cwd=self.folder,
            user=user,
            group=group,
            extra_groups=groups,
            capture_output=True,
            text=True,
            timeout=COMMAND_LIMIT_S,
            check=False,
        )

    def pid(self) -> int:
        """Return the id of the unit's process, or 0 if it has none."""
        return int(_systemctl("show", "--property=MainPID", "--value", self.name))

    def restart(self) -> None:
        _systemctl("restart", self.name)


def server_units() -> list[Unit]:
    """Return the units that are started or enabled, with those of bookies first."""
    patterns = [f"magnetar-{kind}{instance}.service" for kind in KINDS for instance in ("", "@*")]
    # Only a pattern leaves out a unit that does not exist. Without --all, it skips stopped ones.
    options = (f"--property={_PROPERTIES}", "--all")
    shown = _systemctl("show", *options, *(f"{one}*" for one in patterns))
    units = []
    for block in filter(None, shown.strip().split("\n\n")):
        values = defaultdict[str, list[str]](list)
        for line in block.splitlines():
            key, _, value = line.partition("=")
            values[key].append(value)
        is_wanted = values["ActiveState"] != ["inactive"] or values["UnitFileState"] == ["enabled"]
        if is_wanted and any(values["ExecStart"]):
            units.append(_unit(values))
    return sorted(units, key=lambda unit: unit.name)


def _unit(values: defaultdict[str, list[str]]) -> Unit:
    def text(key: str) -> str:
        return " ".join(values[key])

    environment = dict(one.split("=", 1) for one in shlex.split(text("Environment")))
    for line in filter(None, values["EnvironmentFiles"]):
        path, _, remark = line.rpartition(" ")
        try:
            environment |= variables_in(Path(path).read_text())
        except OSError as error:
            if "ignore_errors=yes" not in remark:
                raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
    command = _COMMAND.match(text("ExecStart"))
    if command is None or Path(command[1]).name != "magnetar":
        raise InvalidArgument(
            f"cannot upgrade {text('Id')}: its ExecStart must run `magnetar` itself, as the units"
            " in deploy/systemd do"
        )
    folder = text("WorkingDirectory").lstrip("!-")
    return Unit(
        name=text("Id"),
        is_stopped=text("ActiveState") == "inactive",
        program=Path(command[1]),
        arguments=[*arguments_of(command[2], environment)],
        environment=environment,
        folder=folder if folder.startswith("/") else "/",
        user=text("User"),
        group=text("Group"),
        more_groups=text("SupplementaryGroups").split(),
    )


def variables_in(text: str) -> dict[str, str]:
    """Parse an EnvironmentFile, in which only whole lines are comments and nothing is expanded."""

    def unescaped(value: str, letters: str) -> str:
        return re.sub(rf"\\(?:\n|({letters}))", r"\1", value)

    return {
        name: single or unescaped(double, r'["\\`$]') or unescaped(bare.rstrip(), ".")
        for name, single, double, bare in _ASSIGNMENT.findall(text)
    }


def arguments_of(line: str, environment: Mapping[str, str]) -> Iterator[str]:
    """Split a command line as `systemctl show` prints it, and expand its variables.

    That line has lost its quotes. A server takes only options, so a word that follows an option's
    value belongs to that value.
    """
    words: list[str] = []
    for word in line.split(" "):
        is_open = words and "=" in words[-1] and words[-1].startswith("-")
        is_value = len(words) > 1 and words[-2].startswith("-") and not words[-1].startswith("-")
        if (is_open or is_value) and {*KINDS} & {*words} and not re.match(r"-|\$\w+$", word):
            words[-1] += f" {word}"
        else:
            words.append(word)
    for word in words:
        if re.fullmatch(r"\$\w+", word):
            yield from shlex.split(environment.get(word[1:], ""))
        else:
            yield re.sub(r"\$(\$)|\$\{(\w+)\}", lambda x: x[1] or environment.get(x[2], ""), word)


def _systemctl(*arguments: str) -> str:
    command = ["systemctl", *arguments]
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=COMMAND_LIMIT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RequestFailed(f"cannot run systemctl: {error}") from error
    if done.returncode:
        raise RequestFailed(f"`systemctl {arguments[0]}` failed: {done.stderr.strip()}")
    return done.stdout
