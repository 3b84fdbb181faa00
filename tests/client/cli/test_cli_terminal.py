"""The command line's output on a terminal, and output that cannot be written."""

import io
import json
import os
import pty
import sys
import tty

import pytest
import typer
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.cli.terminal import guarded_output, write_exactly
from magnetar.escapes import escaped
from magnetar.sync import Client
from tests.client.cli.bash import publish, shell

HOSTILE = "x\x1b]0;title\x07\x9b\r\nsecond line"
SHOWN = r"x\x1b]0;title\x07\x9b\r\nsecond line"


@pytest.fixture
def hostile(url):
    with Client(url) as client:
        client.admin.topics.create("t")
        client.admin.subscriptions.create("t", "redrive")
        producer = client.create_producer("t", HOSTILE)
        producer.send(
            HOSTILE.encode(),
            {HOSTILE: HOSTILE, "dead_letter.topic": "t", "dead_letter.reason": HOSTILE},
            partition_key=HOSTILE,
        )
        yield url


def on_terminal(monkeypatch, work):
    ours, theirs = pty.openpty()
    tty.setraw(theirs)
    with open(theirs, "w", encoding="utf-8") as terminal, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", terminal)
        patch.setattr(sys, "stderr", terminal)
        with guarded_output():
            work()
        terminal.write("END")
        terminal.flush()
        shown = b""
        while not shown.endswith(b"END"):
            shown += os.read(ours, 4096)
    os.close(ours)
    return shown.decode().removesuffix("END")


@pytest.mark.parametrize(
    "command",
    ["admin topics stats t", "admin subscriptions peek t redrive", "dlq list t", "dlq peek t"],
)
def test_names_properties_and_reasons_stay_on_their_line(hostile, command):
    done = CliRunner().invoke(app, [*command.split(), "--url", hostile], color=True)

    assert done.exit_code == 0 and SHOWN in done.stdout
    assert not {*"\x1b\x07\x9b"} & {*done.stdout} and "\nsecond line" not in done.stdout


def test_content_is_escaped_on_a_terminal_and_exact_elsewhere(hostile, monkeypatch):
    read = ["read", "t", "--url", hostile]

    shown = on_terminal(monkeypatch, lambda: app(read, standalone_mode=False))

    assert f"{SHOWN}=" in shown and not {*"\x1b\x07\x9b\r"} & {*shown}
    assert CliRunner().invoke(app, read).stdout_bytes == f"{HOSTILE}\n".encode()
    as_json = on_terminal(monkeypatch, lambda: app([*read, "--json"], standalone_mode=False))
    assert json.loads(as_json)["data"] == HOSTILE


def test_any_text_for_a_terminal_is_escaped_but_raw_bytes_are_not(monkeypatch):
    def work():
        typer.echo("a\x1b[2J\tb")
        print("c\x1b]0;\x07", file=sys.stderr, flush=True)
        write_exactly(b"\x1b")

    assert on_terminal(monkeypatch, work) == "a\\x1b[2J\tb\nc\\x1b]0;\\x07\n\x1b"


def test_ordinary_text_of_any_language_is_not_escaped():
    text = "grün\u00a0日本 👩\u200d💻 C:\\dir"

    assert escaped(text) == text
    assert escaped("a\u202eb") == r"a\u202eb"


@pytest.mark.extended
@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
def test_a_full_disk_is_one_line_and_acknowledges_nothing(url):
    publish(url, "t", 3)

    done = shell(url, "magnetar consume t -s s -n 3 > /dev/full")

    assert done.returncode == 1
    assert done.stderr.startswith(b"magnetar: cannot write the output: No space left on device")
    assert done.stderr.count(b"\n") == 1
    with Client(url) as client:
        assert client.admin.subscriptions.stats("t", "s").backlog_messages == 3


def test_a_write_that_takes_only_a_part_is_continued(monkeypatch):
    class Short(io.BytesIO):
        def write(self, content):
            return super().write(content[:2])

    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(Short()))

    write_exactly(b"hello")

    assert sys.stdout.buffer.getvalue() == b"hello"


def test_arguments_are_not_expanded_on_windows(monkeypatch):
    given = {}
    monkeypatch.setattr("typer.core._main", lambda _command, **options: given.update(options))

    app([])

    assert given["windows_expand_args"] is False
