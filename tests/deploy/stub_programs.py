"""Runs the image's scripts with stubs in place of the system's programs."""

import os
import subprocess


def program(folder, name, text):
    (folder / name).write_text(f"#!/bin/sh\n{text}\n")
    (folder / name).chmod(0o755)


def run(folder, *command, **variables):
    """Programs in the folder replace those of the system."""
    return subprocess.run(
        command,
        env={"PATH": f"{folder}:{os.environ['PATH']}", **variables},
        text=True,
        capture_output=True,
        timeout=60,
        check=False,
    )
