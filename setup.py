"""Copies the server packages into the built package, for `magnetar.cli.server_packages`.

Everything else is configured in pyproject.toml. An editable installation uses the packages in
place.
"""

import shutil
import sys
from pathlib import Path

from setuptools import find_packages, setup
from setuptools.command.build_py import build_py

sys.path.insert(0, str(Path(__file__).resolve().parent / "client"))

from magnetar.cli.server_packages import INSTALLED, SERVER_PACKAGES


class BuildWithServerPackages(build_py):
    """Builds `broker` as `magnetar._server.broker`, and so on."""

    def finalize_options(self) -> None:
        super().finalize_options()
        if self.editable_mode:
            return
        inside = f"magnetar.{INSTALLED}"
        packages = find_packages(
            include=[*SERVER_PACKAGES, *(f"{package}.*" for package in SERVER_PACKAGES)]
        )
        self.packages = [*(self.packages or ()), *(f"{inside}.{package}" for package in packages)]
        self.package_dir = {
            **self.package_dir,
            **{f"{inside}.{package}": package for package in SERVER_PACKAGES},
        }

    def run(self) -> None:
        if not self.editable_mode:
            # Files from an earlier build would be packed again, even deleted modules.
            shutil.rmtree(self.build_lib, ignore_errors=True)
        super().run()


setup(cmdclass={"build_py": BuildWithServerPackages})
