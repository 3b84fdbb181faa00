"""Generic names such as `broker` refer to our packages only in server processes."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import typer

from magnetar.cli import server_packages
from magnetar.cli.command_table import SERVER_COMMANDS
from magnetar.cli.server_packages import FOLDER, SERVER_PACKAGES
from magnetar.errors import NotSupported
from server.commands import tree

LIMIT_S = 60


def run(
    folder: Path, *arguments: str, path: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Python in that folder, with what is in `path` before all else that it could import."""
    found = filter(None, [str(path or ""), os.environ.get("PYTHONPATH")])
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(found)},
    )


@pytest.fixture
def foreign_modules(tmp_path: Path) -> Path:
    """A folder with an application's modules that are named like the server packages."""
    for name in SERVER_PACKAGES[::2]:
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("raise SystemExit(f'imported {__file__}')")
    for name in SERVER_PACKAGES[1::2]:
        (tmp_path / f"{name}.py").write_text("raise SystemExit(f'imported {__file__}')")
    return tmp_path


def test_a_command_of_clients_imports_no_server_package(foreign_modules: Path) -> None:
    (foreign_modules / "all.toml").write_text("[broker]\nrelays = 5\n[local.start]\nbrokers = 1\n")
    code = (
        "import sys; from magnetar.cli.app import app; path = [*sys.path];"
        " app(['--config', 'all.toml', 'worker', '--help'], standalone_mode=False);"
        f" print('found:', *{set(SERVER_PACKAGES)} & sys.modules.keys(), sys.path == path)"
    )

    done = run(foreign_modules, "-c", code)

    assert done.stdout.endswith("\nfound: True\n"), done.stderr


def test_the_help_lists_the_commands_of_servers_without_their_libraries(
    foreign_modules: Path,
) -> None:
    code = (
        "import sys; from magnetar.cli.app import app; app(['--help'], standalone_mode=False);"
        f" print('found:', *(x for x in sys.modules if x.split('.')[0] in {SERVER_PACKAGES}))"
    )

    done = run(foreign_modules, "-c", code)

    page, _, modules = done.stdout.partition("found:")
    assert "standalone" in page and "bookie scan" in page, done.stderr
    assert [one for one in modules.split() if not one.startswith("server.commands")] == ["server"]


def test_each_command_of_servers_is_known_by_name() -> None:
    names = typer.main.get_group(tree.app).commands

    assert {name.split()[0] for name in names} == {*SERVER_COMMANDS}


@pytest.mark.extended
def test_a_server_finds_its_own_parts_before_those_of_the_current_folder(
    foreign_modules: Path,
) -> None:
    command = ("-m", "magnetar", "cluster", "init", "--metadata", "nowhere://x")

    done = run(foreign_modules, *command, path=foreign_modules)

    assert "invalid metadata URL 'nowhere://x'" in done.stderr


def test_a_server_passes_over_what_a_plug_in_imported_under_such_a_name(tmp_path: Path) -> None:
    (tmp_path / "tenants.py").touch()
    (tmp_path / "ledger").mkdir()
    code = (
        "import ledger, tenants; from magnetar.cli.server_packages import load_server_packages;"
        " load_server_packages();"
        "import ledger.wire, tenants.policies; print(ledger.__path__[0])"
    )

    done = run(tmp_path, "-c", code, path=tmp_path)

    assert done.stdout.strip() == str(FOLDER / "ledger"), done.stderr


def test_what_a_server_starts_finds_the_server_packages_too(foreign_modules: Path) -> None:
    code = (
        "import subprocess, sys; from magnetar.cli.server_packages import load_server_packages;"
        " load_server_packages();"
        "subprocess.run([sys.executable, '-P', '-c', 'import bookie; print(bookie.__path__[0])'])"
    )

    done = run(foreign_modules, "-c", code, path=foreign_modules)

    assert done.stdout.strip() == str(FOLDER / "bookie"), done.stderr


def test_missing_libraries_of_servers_are_named_with_what_installs_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    wanted = [
        "typer>=0.20",
        'typer<9,>=0.20; extra == "server"',
        'not.there<2,>=1; extra == "server"',
        'neither-there; extra == "dev"',
    ]
    monkeypatch.setattr(server_packages, "requires", lambda _name: wanted)

    with pytest.raises(NotSupported) as refused:
        server_packages.require_libraries()

    assert str(refused.value).endswith(f"{sys.executable} -m pip install 'not.there<2,>=1'")


def test_a_command_asks_only_for_the_libraries_that_it_needs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    wanted = [f'{name}>=1; extra == "server"' for name in ("pyjwt", "not.there", "neither-there")]
    monkeypatch.setattr(server_packages, "requires", lambda _name: wanted)

    server_packages.require_libraries("pyjwt")
    with pytest.raises(NotSupported, match=r"pip install 'not\.there>=1'$"):
        server_packages.require_libraries("pyjwt", "not.there")


@pytest.mark.extended
def test_the_package_is_found_above_a_clone(tmp_path: Path) -> None:
    (tmp_path / "magnetar" / "client").mkdir(parents=True)
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONPATH"}

    done = subprocess.run(
        [sys.executable, "-c", "import magnetar; print(magnetar.Client.__name__)"],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
    )

    assert done.stdout == "Client\n", done.stderr
