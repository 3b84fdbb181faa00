"""Tests that need a missing program are skipped and named, or fail the run on request."""

import subprocess
import sys

import pytest

TESTS = """
from tests.programs import needs, skip_for

@needs("sh", "absent-program")
def test_marked(): raise AssertionError

def test_skipping(): skip_for("absent-program", "other")

@needs("sh")
def test_present(): pass
"""


@pytest.mark.extended
@pytest.mark.parametrize(("options", "status"), [([], 0), (["--require-programs"], 1)])
def test_missing_programs_are_named_at_the_end(tmp_path, monkeypatch, options, status):
    (tmp_path / "test_example.py").write_text(TESTS)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)

    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.programs", *options],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == status, done.stdout
    assert "1 passed, 2 skipped" in done.stdout
    assert done.stdout.splitlines()[-2].endswith(": absent-program (2), other (1).")
