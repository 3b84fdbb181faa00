"""Builds the images, and runs compose files under a project name of their own."""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from demo.ports import free_port
from tests.deploy.compose_file import DEPLOY

LIMIT_S: Final = 600.0
BASE_IMAGE: Final = os.environ.get("MAGNETAR_BASE_IMAGE") or "magnetar-debian:bookworm"
COMPOSE_COMMAND: Final = (
    ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]
)
SPARE_PORTS: Final = 50
"""The size of the range from which the engine chooses free ports."""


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
    if os.environ.get("MAGNETAR_IMAGES") != "built":
        output_of(script, REGISTRY="" if os.environ.get("MAGNETAR_BASE_IMAGE") else "none")


class Project:
    """A Compose project, whose `files` and `variables` may be changed between commands."""

    def __init__(self, *files: Path, **variables: str) -> None:
        self.name = f"magnetartest{secrets.token_hex(4)}"
        self.files = files
        lowest = free_port()
        self.variables = {
            "MAGNETAR_PORTS": f"{lowest}-{lowest + SPARE_PORTS}",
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

    def published(self, service: str, port: int, replica: int = 1) -> str:
        return self.compose("port", f"--index={replica}", service, str(port)).strip()

    def url(self, service: str = "broker", replica: int = 1) -> str:
        return f"magnetar://{self.published(service, 6650, replica)}"

    def token(self, service: str = "broker") -> str:
        return self.compose("exec", "-T", service, "cat", "/secrets/admin.token").strip()

    def remove(self) -> None:
        self.compose("down", "--volumes", "--remove-orphans", "--timeout=1")

    @contextmanager
    def up(self) -> Iterator[Project]:
        try:
            self.compose("up", "--detach")
            yield self
        except Exception:
            print(self.compose("logs", "--no-color", "--tail=30"))
            raise
        finally:
            self.remove()
