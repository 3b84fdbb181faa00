"""Builds the images, and runs compose files under a project name of their own."""

import os
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from server.local.ports import LOOPBACK, free_port
from tests.deploy.clients import TIMEOUT_S
from tests.deploy.compose_file import DEPLOY
from tests.support.waiting import eventually_blocking

LIMIT_S: Final = 600.0
BASE_IMAGE: Final = os.environ.get("MAGNETAR_BASE_IMAGE") or "magnetar-python:3.14-trixie"
COMPOSE_COMMAND: Final = (
    ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]
)
LOGIN: Final = "--metadata-credentials=/secrets/metadata.login"
ARE_IMAGES_BUILT: Final = os.environ.get("MAGNETAR_IMAGES") == "built"


def free_range(count: int) -> str:
    first = free_port(count=count)
    return f"{first}-{first + count - 1}"


def output_of(*command: str | Path, **variables: str) -> str:
    done = subprocess.run(
        command,
        env=os.environ | variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def engine_problem() -> str:
    """Return why Docker with Compose is unusable, or an empty string if it works."""
    for command in (["docker", "info"], [*COMPOSE_COMMAND, "version"]):
        if (
            not shutil.which(command[0])
            or subprocess.run(command, capture_output=True, check=False).returncode
        ):
            return f"needs Docker with Compose, but `{' '.join(command)}` fails"
    return ""


def build_images(script: Path = DEPLOY / "build-images.sh") -> None:
    """Build the images, unless MAGNETAR_IMAGES is `built`.

    Nothing is pulled unless MAGNETAR_BASE_IMAGE names a base image.
    """
    if not ARE_IMAGES_BUILT:
        output_of(script, REGISTRY="" if os.environ.get("MAGNETAR_BASE_IMAGE") else "none")


def require_image(name: str, script: Path) -> None:
    """Build a further image, or skip the test if it should have been built beforehand."""
    build_images(script)
    if not output_of("docker", "images", "--quiet", name):
        pytest.skip(f"needs the image {name}, whose build needs a network")


class Project:
    """A Compose project, whose `files` and `variables` may be changed between commands."""

    def __init__(self, *files: Path, **variables: str) -> None:
        self.name = f"magnetartest{secrets.token_hex(4)}"
        self.files = files
        self.variables = {
            "MAGNETAR_PORTS": free_range(2),
            "MAGNETAR_BASE_IMAGE": BASE_IMAGE,
            **{f"MAGNETAR_{site}HTTP_PORT": "0" for site in ("", "EAST_", "WEST_")},
            **variables,
        }

    def compose(self, *arguments: str) -> str:
        return output_of(
            *COMPOSE_COMMAND,
            *(f"--file={file}" for file in self.files),
            f"--project-name={self.name}",
            *arguments,
            **self.variables,
        )

    def url(self, offset: int = 0) -> str:
        """Return the SDK's URL for a port of the published range."""
        first = int(self.variables["MAGNETAR_PORTS"].partition("-")[0])
        return f"magnetar://{LOOPBACK}:{first + offset}"

    def url_of(self, service: str) -> str:
        return f"magnetar://{self.compose('port', service, '6650').strip()}"

    def tool(self, *arguments: str) -> str:
        token = "--env=MAGNETAR_TOKEN_FILE=/secrets/admin.token"
        return self.compose("exec", "-T", token, "broker", "magnetar", *arguments)

    def wait_until_healthy(self, servers: int, proxies: int = 2) -> None:
        eventually_blocking(
            lambda: self.compose("ps").count("(healthy)") == servers + proxies,
            timeout_s=TIMEOUT_S,
            pause_s=0.5,
        )

    def token(self, service: str = "broker") -> str:
        return self.compose("exec", "-T", service, "cat", "/secrets/admin.token").strip()

    def remove(self) -> None:
        self.compose("down", "--volumes", "--remove-orphans", "--timeout=1")

    @contextmanager
    def up(self, *options: str) -> Iterator[Project]:
        try:
            self.compose("up", "--detach", *options)
            yield self
        except Exception:
            print(self.compose("logs", "--no-color", "--tail=30"))
            raise
        finally:
            self.remove()
