"""A unit is checked with the arguments and variables that systemd would give it."""

import os
import shutil
import sys
from pathlib import Path

import pytest

from server.upgrade.units import Unit, arguments_of, server_units, variables_in
from tests.conftest import REPOSITORY
from tests.deploy import systemctl


def test_the_units_of_a_full_stop_are_found(tmp_path, monkeypatch):
    shutil.copytree(REPOSITORY / "deploy/systemd", tmp_path / "etc/systemd/system")
    files = {
        "etc/magnetar/environment": "",
        "run/magnetar-bookie.pid": "0",
        "run/magnetar-broker@01.pid": "0",
        "bin/systemctl": f'#!/bin/sh\nexec {sys.executable} -IS {systemctl.__file__} "$@"\n',
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "bin/systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setenv("HOST_FOLDER", str(tmp_path))

    assert {unit.name: unit.is_stopped for unit in server_units()} == {
        "magnetar-bookie.service": True,
        "magnetar-broker@01.service": True,
    }


def test_an_environment_file_is_read_as_systemd_reads_it():
    lines = [
        *("# GONE=1", ";GONE=2", "EMPTY=", "BARE = a b # c ", "SINGLE='a\\", "GONE=3'"),
        *(r'DOUBLE="\"$a\n"', "LONG=a\\", "b", "TWICE=1", "TWICE=2"),
    ]

    assert variables_in("\n".join(lines)) == {
        "EMPTY": "",
        "BARE": "a b # c",
        "SINGLE": "a\\\nGONE=3",
        "DOUBLE": r'"$a\n',
        "LONG": "ab",
        "TWICE": "2",
    }


@pytest.mark.parametrize(
    ("line", "arguments"),
    [
        ("broker --id ${ID}-01 $MORE $NONE", ["broker", "--id", "b 1-01", "--port", "1"]),
        ("broker --ldap-base o=A B C --x=a b", ["broker", "--ldap-base", "o=A B C", "--x=a b"]),
        ("--config file bookie --id $$a", ["--config", "file", "bookie", "--id", "$a"]),
    ],
)
def test_a_command_line_gets_its_variables_and_keeps_its_values_whole(line, arguments):
    assert [*arguments_of(line, {"ID": "b 1", "MORE": "--port 1"})] == arguments


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_check_runs_as_the_units_user_with_only_its_variables():
    unit = Unit("a", False, Path("a"), ["-c"], {"A": "b"}, "/", "nobody", "", [])

    assert unit.run(Path("/bin/sh"), 'echo $(id -un) $A "$HOME"').stdout == "nobody b \n"
