"""Installs Magnetar as users do: from a clone, a git URL or built packages.

Commands then run in a folder whose modules have the same names as the server packages.
"""

import re
import shlex
import subprocess
import sys
import tarfile
import time
import zipfile
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from magnetar.cli.server_packages import SERVER_PACKAGES
from tests.documented_programs import (
    EXAMPLES,
    REPOSITORY,
    THREE_CLIENTS_PRINT,
    URL_IN_README,
    three_clients_with,
    variables_of,
)
from tests.installation.environment import INSTALLING_LIMIT_S, RUN_LIMIT_S, Environment, wheel_of

README = (REPOSITORY / "README.md").read_text()
MANUAL = (REPOSITORY / "docs/operating/installing.md").read_text()
INSTALL_FROM_CLONE, OTHER_CLIENTS = re.findall(r'^ +pip install "?([^"\n]+)', README, re.M)
INSTALL_SERVERS, INSTALL_CLIENT = re.findall(r'pip install "(magnetar.* @ git.+)"', MANUAL)
HOST_IN_MANUAL = "https://git.example.com/"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


@pytest.fixture
def environment(tmp_path: Path) -> Environment:
    """A new environment, whose working folder holds a user's modules."""
    folder = tmp_path / "work"
    folder.mkdir()
    write_own_modules(folder)
    return Environment(tmp_path / "environment", folder)


@pytest.fixture
def url_means_the_clone(environment: Environment, clone: Path) -> None:
    """Redirect the manual's git URL to the local clone, and forbid network access by git."""
    subprocess.run(["git", "tag", "--force", "REVISION"], cwd=clone, check=True)
    environment.variables |= {
        "GIT_ALLOW_PROTOCOL": "file",
        "GIT_CONFIG_COUNT": "1",
        "GIT_CONFIG_KEY_0": f"url.{clone.parent.as_uri()}/.insteadOf",
        "GIT_CONFIG_VALUE_0": HOST_IN_MANUAL,
    }


def write_own_modules(folder: Path) -> None:
    for name in SERVER_PACKAGES[::2]:
        (folder / name).mkdir()
        (folder / name / "__init__.py").write_text("owner = 'the user'\n")
    for name in SERVER_PACKAGES[1::2]:
        (folder / f"{name}.py").write_text("owner = 'the user'\n")


def use(environment: Environment, url: str) -> None:
    """Consume the first message, then run the examples and a program with its own modules."""
    assert environment.run("magnetar", "consume", "greetings", "-s", "s", "-n", "1") == "hello\n"
    for example in EXAMPLES:
        environment.run("python", "-c", example.replace(URL_IN_README, url))
    owners = ", ".join(f"{name}.owner" for name in SERVER_PACKAGES)
    program = f"import magnetar.sync, {', '.join(SERVER_PACKAGES)}; print({{{owners}}})"
    assert environment.run("python", "-c", program) == "{'the user'}\n"


def use_other_clients(environment: Environment) -> None:
    """Run the README's program with other systems' clients."""
    program = three_clients_with(variables_of(environment.startup_text))
    assert environment.run("python", "-c", program).splitlines() == THREE_CLIENTS_PRINT


def open_console(environment: Environment) -> None:
    """Load a page and a static file from the address that `standalone` has printed."""
    (console,) = re.findall(r"the console is at (\S+)", environment.startup_text)
    opener = build_opener(ProxyHandler({}))
    for name, text in [("topic?topic=greetings", b"<h1>greetings"), ("console.js", b"use strict")]:
        with opener.open(f"{console}/{name}", timeout=RUN_LIMIT_S) as reply:
            assert text in reply.read()


@pytest.mark.usefixtures("url_means_the_clone")
@pytest.mark.parametrize("requirement", [INSTALL_FROM_CLONE, INSTALL_SERVERS], ids=["clone", "url"])
def test_the_documented_installation_gives_a_cluster(
    requirement: str, environment: Environment, clone: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    began_s = time.monotonic()
    environment.install(re.sub(r"^\.", str(clone), requirement), *OTHER_CLIENTS.split())
    installed_s = time.monotonic()

    with environment.standalone() as url:
        environment.run("magnetar", "produce", "greetings", "-m", "hello")
        durable_s = time.monotonic()
        use(environment, url)
        use_other_clients(environment)

    with capsys.disabled():
        print(
            f"\ninstalled in {installed_s - began_s:.1f} s, "
            f"the first message durable {durable_s - installed_s:.1f} s later"
        )


@pytest.mark.usefixtures("url_means_the_clone")
def test_the_client_alone_is_light_and_says_what_servers_need(
    environment: Environment,
) -> None:
    environment.install(INSTALL_CLIENT)

    refusal = environment.run("magnetar", "standalone", "--data", "data", fails=True)
    assert not environment.installed() & {"kazoo", "rocksdict", "aiohttp", "uvloop"}

    environment.run(*shlex.split(refusal.rpartition("to add them, run: ")[2]))
    with environment.standalone() as url:
        environment.run("magnetar", "produce", "greetings", "-m", "hello")
        use(environment, url)


def test_a_built_package_stands_beside_modules_of_the_same_names(
    environment: Environment, packages: Path
) -> None:
    """The user's modules are installed here, as those of another distribution would be."""
    environment.install(f"magnetar[server] @ {wheel_of(packages).as_uri()}", *OTHER_CLIENTS.split())
    write_own_modules(environment.site_packages)
    del environment.variables["PYTHONPATH"]

    with environment.standalone() as url:
        environment.run("magnetar", "produce", "greetings", "-m", "hello")
        use(environment, url)
        use_other_clients(environment)
        open_console(environment)


def test_packages_have_one_name_on_the_top_level(packages: Path) -> None:
    with zipfile.ZipFile(wheel_of(packages)) as wheel:
        top = {name.partition("/")[0] for name in wheel.namelist()}

    assert {name for name in top if not name.endswith(".dist-info")} == {"magnetar"}


def test_the_source_package_builds_the_same_wheel(packages: Path, tmp_path: Path) -> None:
    (source,) = packages.glob("magnetar-*.tar.gz")
    with tarfile.open(source) as archive:
        archive.extractall(tmp_path)

    subprocess.run(
        [
            sys.executable,
            "-m",
            "pip",
            "wheel",
            "--quiet",
            "--no-deps",
            "--wheel-dir",
            str(tmp_path),
            str(source),
        ],
        check=True,
        timeout=INSTALLING_LIMIT_S,
    )

    with zipfile.ZipFile(wheel_of(packages)) as one, zipfile.ZipFile(wheel_of(tmp_path)) as other:
        assert sorted(one.namelist()) == sorted(other.namelist())
