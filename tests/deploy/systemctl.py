#!/usr/bin/python3
"""Stands in for `systemctl enable --now` and `systemctl restart` on a machine without systemd.

It runs a unit's command with the unit's user, folders and environment, and does not restart it.
"""

from __future__ import annotations

import os
import pwd
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

FOLDERS = {"StateDirectory": "/var/lib", "LogsDirectory": "/var/log"}
STOP_LIMIT_S = 90


def start(unit: str) -> None:
    lines = Path(f"/etc/systemd/system/{unit}.service").read_text().splitlines()
    entries = [line.split("=", 1) for line in lines if "=" in line and not line.startswith("#")]
    last, variables = dict(entries), []
    user = pwd.getpwnam(last["User"])
    for key, value in entries:
        if key == "Environment":
            variables += shlex.split(value)
        elif key == "EnvironmentFile":
            variables += Path(value).read_text().splitlines()
        elif key in FOLDERS:
            (folder := Path(FOLDERS[key], value)).mkdir(parents=True, exist_ok=True)
            folder.chmod(int(last.get(f"{key}Mode", "0755"), 8))
            os.chown(folder, user.pw_uid, user.pw_gid)
    with open(f"/var/log/{unit}.journal", "a") as journal:
        process = subprocess.Popen(
            shlex.split(last["ExecStart"]),
            env={"PATH": os.environ["PATH"], **dict(one.split("=", 1) for one in variables)},
            cwd="/", user=user.pw_uid, group=user.pw_gid, extra_groups=[], start_new_session=True,
            stdin=subprocess.DEVNULL, stdout=journal, stderr=journal,
        )  # fmt: skip
    Path(f"/run/{unit}.pid").write_text(str(process.pid))


def stop(unit: str) -> None:
    pid = int(Path(f"/run/{unit}.pid").read_text())
    deadline_s = time.monotonic() + STOP_LIMIT_S
    try:
        os.kill(pid, signal.SIGTERM)
        while time.monotonic() < deadline_s:
            time.sleep(0.1)
            os.kill(pid, 0)
    except ProcessLookupError:
        return
    sys.exit(f"{unit} did not stop")


if __name__ == "__main__":
    match sys.argv[1:]:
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
        case unknown:
            sys.exit(f"not imitated: systemctl {unknown}")
