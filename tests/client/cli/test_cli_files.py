"""Files that people give to `magnetar produce` and `--config`."""

import pytest
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.errors import MessageTooLarge
from magnetar.sync import Client

DOCUMENT = b'{\r\n  "id": 1\r\n}\r\n'


@pytest.fixture
def produce(url, tmp_path):
    def run(content, *options):
        (file := tmp_path / "file").write_bytes(content)
        done = CliRunner().invoke(app, ["produce", "t", "-f", str(file), *options, "--url", url])
        with Client(url) as client:
            return done, [one.data for one in client.admin.subscriptions.peek("t", "s", 100)]

    with Client(url) as client:
        client.admin.topics.create("t")
        client.admin.policies.set({"max_message_size_bytes": 2000}, topic="t")
        client.admin.subscriptions.create("t", "s")
    return run


@pytest.mark.parametrize(
    ("content", "options", "messages", "warning"),
    [
        (DOCUMENT, [], [b"{", b'  "id": 1', b"}"], "--whole-file"),
        (DOCUMENT, ["--whole-file"], [DOCUMENT], ""),
        (b"\xff\xfe\x00\n\n", ["--whole-file"], [b"\xff\xfe\x00\n\n"], ""),
        (b"gr\xfcn\n", ["--whole-file", "--encoding", "cp1252"], ["grün\n".encode()], ""),
        (b"a\n\r\n \n", [], [b"a", b"", b" "], "2 messages from blank lines"),
        (b"a\n\r\n \n b\n", ["--skip-blank-lines"], [b"a", b" b"], ""),
        (b"a\rb\rc\r", [], [b"a\rb\rc"], "a CR alone does not end a line"),
        (b"a\r\nb\r\n", ["--raw"], [b"a\r", b"b\r"], ""),
        (b'{"id": 1}\r\n{"id": 2}\r\n', [], [b'{"id": 1}', b'{"id": 2}'], ""),
    ],
)
def test_a_file_becomes_the_messages_that_were_meant_or_a_warning(
    produce, content, options, messages, warning
):
    done, stored = produce(content, *options)

    assert (done.exit_code, stored) == (0, messages)
    assert warning in done.stderr and ("warning" in done.stderr) == bool(warning)


def test_the_lines_before_an_oversized_one_are_stored_and_skipped_ones_are_counted(produce):
    done, stored = produce(b"a\n\nb\n" + b"c" * 3000 + b"\nd\n", "--skip-blank-lines")

    assert "line 4 is too long" in str(done.exception)
    assert stored == [b"a", b"b"]


def test_an_oversized_file_is_refused_whole(produce):
    done, stored = produce(b"line\n" * 1000, "--whole-file")

    assert isinstance(done.exception, MessageTooLarge) and "file is too long" in str(done.exception)
    assert stored == []


@pytest.mark.parametrize(("size", "problem"), [(2 << 20, "limit of 1 MiB"), (500_000, "xxx")])
def test_an_oversized_setting_is_refused_briefly(tmp_path, size, problem):
    (file := tmp_path / "settings.toml").write_text(f'[produce]\ncompression = "{"x" * size}"\n')

    done = CliRunner().invoke(app, ["--config", str(file), "produce", "t"])

    assert done.exit_code == 2 and problem in done.stderr and len(done.stderr) < 2000
