"""Hand-edited files are UTF-8, and others are refused with the remedy."""

from pathlib import Path

import pytest

from magnetar.errors import InvalidArgument
from magnetar.runtime.pem import read_certificates, read_private_key
from magnetar.runtime.small_files import text_of


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_may_have_a_mark(tmp_path: Path, encoding: str) -> None:
    (file := tmp_path / "file").write_bytes("größe = 1\r\n".encode(encoding))

    assert text_of(file) == "größe = 1\r\n"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-32", "cp1252"])
def test_another_encoding_is_refused(tmp_path: Path, encoding: str) -> None:
    (file := tmp_path / "file").write_text("größe = 1", encoding)

    with pytest.raises(InvalidArgument, match="file: it is not UTF-8; save it as UTF-8"):
        text_of(file)


def test_a_file_may_be_as_large_as_its_limit(tmp_path: Path) -> None:
    (file := tmp_path / "file").write_text(text := "x" * (1 << 20))
    assert text_of(file, max_mib=1) == text

    file.write_text(text + "x")
    with pytest.raises(InvalidArgument, match="limit of 1 MiB"):
        text_of(file, max_mib=1)


def test_pem_in_utf_16_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "file"
    for read, kind in ((read_certificates, "CERTIFICATE"), (read_private_key, "PRIVATE KEY")):
        file.write_text(f"-----BEGIN {kind}-----\nAAAA\n-----END {kind}-----\n", "utf-16")
        with pytest.raises(InvalidArgument, match="give a UTF-8 PEM file"):
            read(str(file))
