"""The image builds without a compiler, also on arm64. Asks the package index."""

import subprocess
import sys
import tomllib

import pytest

from tests.deploy.compose_file import DEPLOY

GLIBC_MINOR = 41
"""Of the base image."""


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_every_library_of_the_image_resolves_as_an_arm64_wheel(tmp_path):
    project = tomllib.loads((DEPLOY.parent / "pyproject.toml").read_text())["project"]
    pip = [sys.executable, "-m", "pip"]
    pinned = f"--constraint={DEPLOY.parent / 'constraints.txt'}"
    # It is published as source only, but is pure Python.
    subprocess.run(
        [*pip, "wheel", "--no-deps", pinned, f"--wheel-dir={tmp_path}", "pure-sasl"], check=True
    )
    platforms = ["manylinux2014", *(f"manylinux_2_{n}" for n in range(17, GLIBC_MINOR + 1))]

    subprocess.run(
        [
            *pip,
            "download",
            pinned,
            f"--dest={tmp_path}",
            f"--find-links={tmp_path}",
            "--only-binary=:all:",
            "--python-version=3.14",
            *(f"--platform={name}_aarch64" for name in platforms),
            *project["dependencies"],
            *project["optional-dependencies"]["server"],
            *project["optional-dependencies"]["s3"],
        ],
        check=True,
    )

    names = [wheel.name for wheel in tmp_path.iterdir()]
    assert any(name.startswith("rocksdict") for name in names)
    assert [name for name in names if not name.endswith(("aarch64.whl", "none-any.whl"))] == []
