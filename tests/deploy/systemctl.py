#!/usr/bin/python3
"""Stands in for `systemctl enable --now`, `stop`, `restart` and `show` without systemd.

It runs a unit's command with the unit's user, folders and environment, and does not restart it.
If HOST_FOLDER is set, the units' paths are below that folder, and they run as the caller.
"""

import os
import pwd
import re
import shlex
import signal
import subprocess
import sys
import time
from fnmatch import fnmatch
from pathlib import Path

ROOT = os.environ.get("HOST_FOLDER", "")
FOLDERS = {"StateDirectory": "/var/lib", "LogsDirectory": "/var/log"}
STOP_LIMIT_S = 90


def below(root: str, text: str) -> str:
    return re.sub(r"(?<![\w/])/(opt|etc|var)/", rf"{root}/\1/", text)


def entries_of(unit: str) -> list[list[str]]:
    name, at, instance = unit.partition("@")
    text = Path(f"{ROOT}/etc/systemd/system/{name}{at}.service").read_text()
    host = Path(ROOT).name or os.uname().nodename
    lines = below(ROOT, text).replace("%i", instance).replace("%H", host).splitlines()
    ignored = ("#", "User=") if ROOT else "#"
    return [line.split("=", 1) for line in lines if "=" in line and not line.startswith(ignored)]


def pid_of(unit: str) -> int:
    try:
        pid = int(Path(f"{ROOT}/run/{unit}.pid").read_text())
        return 0 if ") Z " in Path(f"/proc/{pid}/stat").read_text() else pid
    except OSError:
        return 0


def start(unit: str) -> None:
    entries = entries_of(unit)
    last, variables = dict(entries), []
    user = pwd.getpwnam(last["User"]) if "User" in last else None
    for key, value in entries:
        if key == "Environment":
            variables += shlex.split(value)
        elif key == "EnvironmentFile":
            variables += Path(value).read_text().splitlines()
        elif key in FOLDERS:
            (folder := Path(ROOT + FOLDERS[key], value)).mkdir(parents=True, exist_ok=True)
            folder.chmod(int(last.get(f"{key}Mode", "0755"), 8))
            if user:
                os.chown(folder, user.pw_uid, user.pw_gid)
    environment = {"PATH": os.environ["PATH"], **dict(one.split("=", 1) for one in variables)}
    command = re.sub(r"\$\{(\w+)\}", lambda found: environment[found[1]], last["ExecStart"])
    ids = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []} if user else {}
    with open(f"{ROOT}/var/log/{unit}.journal", "a") as journal:
        process = subprocess.Popen(
            shlex.split(command), env=environment, cwd="/", start_new_session=True,
            stdin=subprocess.DEVNULL, stdout=journal, stderr=journal, **ids,
        )  # fmt: skip
    Path(f"{ROOT}/run/{unit}.pid").write_text(str(process.pid))


def stop(unit: str) -> None:
    deadline_s = time.monotonic() + STOP_LIMIT_S
    if pid := pid_of(unit):
        os.kill(pid, signal.SIGTERM)
    while pid_of(unit):
        if time.monotonic() > deadline_s:
            sys.exit(f"{unit} did not stop")
        time.sleep(0.1)
    Path(f"{ROOT}/run/{unit}.pid").write_text("0")


def show(unit: str) -> str:
    entries = entries_of(unit)
    last, is_stopped = dict(entries), Path(f"{ROOT}/run/{unit}.pid").read_text() == "0"
    command = shlex.split(last["ExecStart"])
    lines = [
        f"ExecStart={{ path={command[0]} ; argv[]={' '.join(command)} ; ignore_errors=no ; }}",
        "Environment=" + " ".join(value for key, value in entries if key == "Environment"),
        f"EnvironmentFiles={last['EnvironmentFile']} (ignore_errors=no)",
        f"User={last.get('User', '')}",
        f"Id={unit}.service",
        f"ActiveState={'active' if pid_of(unit) else 'inactive' if is_stopped else 'failed'}",
        "UnitFileState=enabled",
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    match [word.removesuffix(".service") for word in sys.argv[1:]]:
        case ["enable", "--now", *units]:
            for name in units:
                start(name)
        case ["stop", *units]:
            for name in units:
                stop(name)
        case ["restart", *units]:
            for name in units:
                stop(name)
            for name in units:
                start(name)
        case ["show", "--property=MainPID", "--value", name]:
            print(pid_of(name))
        case ["show", _, *patterns]:
            files = Path(f"{ROOT}/run").glob("*.pid")
            # As in systemd, a pattern finds a stopped unit only with --all.
            units = [one.stem for one in files if "--all" in patterns or one.read_text() != "0"]
            found = [x for x in units if any(fnmatch(f"{x}.service", one) for one in patterns)]
            print("\n\n".join(map(show, found)))
        case unknown:
            sys.exit(f"not imitated: systemctl {unknown}")
