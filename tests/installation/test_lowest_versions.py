"""The SDK and the command line work with the lowest versions that pyproject.toml allows."""

import os
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement

from tests.conftest import REPOSITORY
from tests.installation.environment import INSTALLING_LIMIT_S

PROJECT = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
LOWEST = {
    requirement.name: next(part.version for part in requirement.specifier if part.operator == ">=")
    for requirement in map(Requirement, PROJECT["dependencies"])
}
PRINT_VERSIONS = "import grpc, google.protobuf as p; print(grpc.__version__, p.__version__)"


@pytest.mark.slow
@pytest.mark.timeout(2400)
def test_the_tests_of_the_sdk_pass_with_the_lowest_versions(tmp_path) -> None:
    # These tests run brokers in their own process, so the brokers' gRPC packages must match.
    versions = LOWEST | dict.fromkeys(
        ["grpcio-health-checking", "grpcio-reflection"], LOWEST["grpcio"]
    )
    pins = [f"{name}=={version}" for name, version in versions.items()]
    options = "--quiet", "--only-binary=:all:", f"--target={tmp_path}"
    subprocess.run(
        [sys.executable, "-m", "pip", "install", *options, *pins],
        check=True,
        timeout=INSTALLING_LIMIT_S,
    )
    variables = os.environ | {"PYTHONPATH": f"{tmp_path}{os.pathsep}{os.environ['PYTHONPATH']}"}

    def python(*arguments: str) -> str:
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=REPOSITORY,
            env=variables,
            capture_output=True,
            text=True,
            timeout=1800,
        )
        assert done.returncode == 0, done.stdout[-20_000:] + done.stderr[-2_000:]
        return done.stdout

    assert python("-c", PRINT_VERSIONS).split() == [LOWEST["grpcio"], LOWEST["protobuf"]]
    # The lowest typer uses names that the newest click has deprecated.
    warnings = ("-Wignore::DeprecationWarning:typer", "-Wignore:'click")
    python("-m", "pytest", "-q", "-n2", "--dist=loadfile", "-mnot slow", *warnings, "tests/client")
