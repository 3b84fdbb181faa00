"""`magnetar context`, and which URL and credentials commands then use."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import typer
from typer.testing import CliRunner

from magnetar.cli import contexts
from magnetar.cli.app import settings
from magnetar.cli.options import ServiceUrl
from magnetar.errors import InvalidArgument

PROD, TEST, OTHER = "magnetar://prod:1", "magnetar://test:1", "magnetar://other:1"

app = typer.Typer()
app.callback()(settings)
app.add_typer(contexts.app, name="context")


@app.command()
def probe(url: ServiceUrl = "default") -> None:
    """Prints what a client would be given, and connects to nothing."""
    names = ("TOKEN", "TOKEN_FILE", "USERNAME", "PASSWORD", "TLS_TRUST_CERTS")
    print(url, *filter(None, (os.environ.get(f"MAGNETAR_{name}") for name in names)))


def run(line: str, stdin: bytes = b"", **variables: str) -> str:
    with patch.dict(os.environ, {f"MAGNETAR_{name}": text for name, text in variables.items()}):
        done = CliRunner().invoke(app, line, input=stdin, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.output.strip()


@pytest.fixture(autouse=True)
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    path = tmp_path / "settings" / "contexts.json"
    monkeypatch.chdir(tmp_path)
    with patch.dict(os.environ, {"MAGNETAR_CONTEXTS_FILE": str(path)}, clear=True):
        run(f"context add prod --url {PROD} --token-stdin", "a.b.c\r\n".encode("utf-8-sig"))
        run(f"context add test --url {TEST} --username ann --password-stdin", b"sesame\n")
        run("context use prod")
        yield path


@pytest.mark.parametrize(
    "line, variables, used",
    [
        ("probe", {}, f"{PROD} a.b.c"),
        ("--context test probe", {"SERVICE_URL": OTHER}, f"{TEST} ann sesame"),
        ("probe", {"CONTEXT": "test", "PASSWORD": "new"}, f"{TEST} ann new"),
        ("--username bob probe", {}, f"{PROD} bob"),
        ("--context test probe", {"USERNAME": "bob"}, f"{TEST} bob"),
        (f"probe --url {OTHER}", {"CONTEXT": "test"}, OTHER),
        ("probe", {"SERVICE_URL": OTHER}, OTHER),
        (f"--context prod probe --url {OTHER}", {}, f"{OTHER} a.b.c"),
    ],
)
def test_credentials_stay_with_their_url(line: str, variables: dict[str, Any], used: str) -> None:
    assert run(line, **variables) == used


def test_typed_files_are_saved_by_their_absolute_paths(tmp_path: Path) -> None:
    for name in ("ca.pem", "token"):
        Path(name).touch()

    run(
        f"--token-file token context add prod --replace --url {OTHER} --tls-trust-certs ca.pem",
        USERNAME="not-typed",
    )

    assert run("probe") == f"{OTHER} {tmp_path}/token {tmp_path}/ca.pem"


def test_secrets_are_private_and_never_listed(file: Path) -> None:
    assert file.stat().st_mode & 0o777 == 0o600
    assert json.loads(run("context list --json")) == [
        {"name": "prod", "current": True, "url": PROD, "options": {"token": "(hidden)"}},
        {
            "name": "test",
            "current": False,
            "url": TEST,
            "options": {"username": "ann", "password": "(hidden)"},
        },
    ]
    assert "MAGNETAR_SERVICE_URL is set" in run("context list", SERVICE_URL=OTHER)


@pytest.mark.parametrize("line", ["context remove prod", "context use --none"])
def test_a_context_is_left(line: str) -> None:
    run(line)

    assert run("probe") == "default"


def test_a_refused_command_changes_nothing(file: Path) -> None:
    before = file.read_bytes()
    for line, says in {
        "context use prdo": "saved: prod, test",
        "--context prdo probe": "saved: prod, test",
        f"context add prod --url {OTHER}": "--replace",
        "context add new --url host:1": "write magnetar://host:1",
        f"context add new --url {OTHER} --token-file missing": "no file",
        f"context add new --url {OTHER} --token-stdin --username ann": "only one",
        f"context add new --url {OTHER} --password-stdin": "with --username",
    }.items():
        with pytest.raises(InvalidArgument, match=says):
            run(line, b"secret")
    assert file.read_bytes() == before


def test_a_damaged_file_is_named_and_does_not_stop_commands_with_a_url(file: Path) -> None:
    for content in ("{", "[]", '{"version": 1, "current": "a", "contexts": {"a": {}}}'):
        file.write_text(content)
        with pytest.raises(InvalidArgument, match=r"contexts\.json.*correct or delete"):
            run("probe")
    assert run(f"probe --url {OTHER}") == OTHER
