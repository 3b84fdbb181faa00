"""Checks that pages which are generated from the code, or quote it, are up to date."""

import inspect
import pkgutil
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer
from google.protobuf.descriptor_pb2 import FileDescriptorSet

import magnetar.sync
from magnetar.admin.admin import Admin
from magnetar.cli.app import app

REPOSITORY = Path(__file__).resolve().parent.parent
REFERENCE = REPOSITORY / "docs/reference"


def test_the_reference_is_what_the_code_says() -> None:
    done = subprocess.run(
        [sys.executable, str(REPOSITORY / "scripts/write_reference.py"), "--check"],
        capture_output=True,
        text=True,
    )

    assert done.returncode == 0, done.stdout + done.stderr


def test_errors_that_troubleshooting_explains_are_those_of_the_code() -> None:
    """Numbers, addresses and interpolated values count as `…` on both sides."""
    page = (REPOSITORY / "docs/operating/troubleshooting.md").read_text()
    first_cells = re.findall(r"^\| (`.+?`) \| ", page, re.MULTILINE)
    quoted = [text for cell in first_cells for text in re.findall(r"`([^`]+)`", cell)]
    packages = (
        "client/magnetar",
        "serverlib",
        "metadata",
        "ledger",
        "bookie",
        "tenants",
        "broker",
        "server",
    )
    code = "\n".join(
        path.read_text() for package in packages for path in (REPOSITORY / package).rglob("*.py")
    )
    code = re.sub(r"\{[^{}]*\}", "…", re.sub(r'"\s*\n\s*f?"', "", code))

    gone = [
        text for text in quoted if re.sub(r"\d+(\.\d+)*(:\d+)?", "…", text).strip("…") not in code
    ]

    assert len(quoted) > 15
    assert not gone, f"troubleshooting.md explains messages that no code has: {gone}"


def all_commands(path: str, command: Any) -> Iterator[tuple[str, Any]]:
    yield path, command
    for name, child in getattr(command, "commands", {}).items():
        yield from all_commands(f"{path} {name}", child)


def test_the_reference_has_every_command() -> None:
    pages = "".join(page.read_text() for page in REFERENCE.glob("*commands.md"))

    described = set(re.findall(r"^#+ (magnetar .*)$", pages, re.MULTILINE))

    existing = dict(all_commands("magnetar", typer.main.get_command(app)))
    assert described == existing.keys() - {"magnetar", "magnetar admin"}


def test_each_admin_command_shows_exactly_its_options() -> None:
    page = (REFERENCE / "admin_commands.md").read_text()
    _, shared, *sections = re.split(r"\n#+ ", page)
    commands = dict(all_commands("magnetar", typer.main.get_command(app)))

    def options(pattern: str, text: str) -> set[str]:
        return set(re.findall(r"--[\w-]+", " ".join(re.findall(pattern, text, re.MULTILINE))))

    first_cell = r"^\| `(.*?)`"
    for section in sections:
        path = section.partition("\n")[0]
        named = options(r"^Shared: \[(.*)\]", section)
        shown = named | options(first_cell, section)
        taken = {
            flag
            for one in commands[path].params
            if not one.hidden
            for flag in (*one.opts, *one.secondary_opts)
            if flag.startswith("--")
        }
        assert shown == taken - {"--url", "--output", "--json"}, path
        assert named <= options(first_cell, shared), path


def test_the_reference_has_every_public_class_of_the_sdk() -> None:
    pages = "".join(page.read_text() for page in REFERENCE.glob("*.rst"))
    classes = [
        getattr(module, name) for module in (magnetar, magnetar.sync) for name in module.__all__
    ]
    classes += (type(one) for name, one in vars(Admin(None)).items() if not name.startswith("_"))

    described = {
        pkgutil.resolve_name(name)
        for name in re.findall(r"auto(?:class|exception|module):: ([\w.]+)", pages)
    }

    assert [
        one
        for one in filter(inspect.isclass, classes)
        if one not in described and inspect.getmodule(one) not in described
    ] == []


def test_the_schema_compiles_with_its_folder_as_the_only_include_path(tmp_path: Path) -> None:
    made = tmp_path / "schema.binpb"

    subprocess.run(
        [
            sys.executable,
            "-m",
            "grpc_tools.protoc",
            "-Iproto",
            f"--descriptor_set_out={made}",
            *(
                str(one.relative_to(REPOSITORY))
                for one in (REPOSITORY / "proto").glob("magnetar/wire/*.proto")
            ),
        ],
        cwd=REPOSITORY,
        check=True,
        timeout=60,
    )

    files = FileDescriptorSet.FromString(made.read_bytes()).file
    assert {"magnetar/wire/admin.proto", "magnetar/wire/broker.proto"} <= {
        one.name for one in files
    }
    assert {one.options.go_package for one in files} == {"magnetar/wire", "magnetar/messaging"}
