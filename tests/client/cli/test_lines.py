"""Text files as Windows, spreadsheets and shells write them, as messages."""

import io
import sys
from pathlib import Path

import pytest

from magnetar.cli.messaging.lines import check_encoding, lines_of
from magnetar.errors import InvalidArgument

TYPED = "grün\n\n日本 "
LINES = ["grün".encode(), b"", "日本 ".encode()]


def written(folder: Path, content: bytes) -> str:
    file = folder / "lines.txt"
    file.write_bytes(content)
    return str(file)


def lines(file: str, encoding: str = "", raw: bool = False, limit_bytes: int = 100) -> list[bytes]:
    return [line for some in lines_of(file, encoding, raw, limit_bytes) for line in some]


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize("last", ["", "\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_lines_are_what_was_typed(tmp_path: Path, encoding: str, newline: str, last: str) -> None:
    file = written(tmp_path, (TYPED + last).replace("\n", newline).encode(encoding))

    assert lines(file) == LINES


@pytest.mark.parametrize("encoding", ["utf-16-be", "utf-16-le"])
def test_utf_16_without_a_mark_is_converted_only_if_named(tmp_path: Path, encoding: str) -> None:
    file = written(tmp_path, "grün\r\n".encode(encoding))

    assert lines(file)[0].startswith("grün".encode(encoding))
    assert lines(file, encoding) == ["grün".encode()]


def test_a_named_encoding_becomes_utf_8_and_others_stay_as_they_are(tmp_path: Path) -> None:
    file = written(tmp_path, b"gr\xfcn\r\n\x93x\x94")

    assert lines(file) == [b"gr\xfcn", b"\x93x\x94"]
    assert lines(file, "cp1252") == ["grün".encode(), "“x”".encode()]
    with pytest.raises(InvalidArgument, match=r"line 1: not valid utf-8 .*--encoding"):
        lines(file, "utf-8")


def test_what_cannot_be_decoded_is_named_by_its_line(tmp_path: Path) -> None:
    file = written(tmp_path, b"one\ntwo\nthr\xffee\n")

    with pytest.raises(InvalidArgument, match=r"lines.txt, line 3: not valid utf-8"):
        lines(file, "utf-8")


def test_raw_lines_keep_every_byte(tmp_path: Path) -> None:
    content = "\ufeffa\r\nb".encode("utf-16-le")

    assert lines(written(tmp_path, content), raw=True) == content.split(b"\n")


def test_of_a_long_line_no_more_is_read_than_shows_it(tmp_path: Path) -> None:
    file = written(tmp_path, b"x" * 100 + b"\r\n" + b"y" * 10_000_000)

    whole, beginning = next(lines_of(file, "", False, 100))

    assert whole == b"x" * 100
    assert 100 < len(beginning) < 100_000


def test_lines_of_a_pipe_come_as_soon_as_they_are_there(monkeypatch: pytest.MonkeyPatch) -> None:
    given = [b"a", b"b\nc\nd", b"", b"e"]

    class Typing(io.RawIOBase):
        def readable(self) -> bool:
            return True

        def readinto(self, buffer: bytearray) -> int:  # type: ignore[override]
            typed = given.pop(0)
            buffer[: len(typed)] = typed
            return len(typed)

    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(Typing())))

    assert next(lines_of("-", "", False, 100)) == [b"ab", b"c"]
    assert given == [b"", b"e"]


@pytest.mark.parametrize("name", ["windows", "hex"])
def test_an_unknown_encoding_is_refused(name: str) -> None:
    with pytest.raises(InvalidArgument, match=name):
        check_encoding(name)
