"""Pages that are written from the code, or quote it, cannot go stale."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorSet

REPOSITORY = Path(__file__).resolve().parent.parent


def test_the_reference_is_what_the_code_says() -> None:
    done = subprocess.run(
        [sys.executable, str(REPOSITORY / "scripts/write_reference.py"), "--check"],
        capture_output=True,
        text=True,
    )

    assert done.returncode == 0, done.stdout + done.stderr


def test_errors_that_troubleshooting_explains_are_those_of_the_code() -> None:
    """Numbers, addresses and what the code puts in are `…` on both sides."""
    page = (REPOSITORY / "docs/operating/troubleshooting.md").read_text()
    first_cells = re.findall(r"^\| (`.+?`) \| ", page, re.MULTILINE)
    quoted = [text for cell in first_cells for text in re.findall(r"`([^`]+)`", cell)]
    rooms = (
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
        path.read_text() for room in rooms for path in (REPOSITORY / room).rglob("*.py")
    )
    code = re.sub(r"\{[^{}]*\}", "…", re.sub(r'"\s*\n\s*f?"', "", code))

    gone = [
        text for text in quoted if re.sub(r"\d+(\.\d+)*(:\d+)?", "…", text).strip("…") not in code
    ]

    assert len(quoted) > 15
    assert not gone, f"troubleshooting.md explains messages that no code has: {gone}"


def test_signatures_in_the_reference_are_python() -> None:
    page = (REPOSITORY / "docs/reference/admin_calls.md").read_text()
    signatures = re.findall(r"^    (\w+\(.*)$", page, re.MULTILINE)

    ast.parse("".join(f"def {one}: ...\n" for one in signatures))

    assert any("member: str = ''" in one for one in signatures)
    assert any("= InitialPosition.Latest" in one for one in signatures)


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
                for one in (REPOSITORY / "proto").glob("*/*/*.proto")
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
    assert {one.options.go_package for one in files} == {"magnetar/wire"}
