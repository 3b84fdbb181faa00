"""The command line with pipes, and with alternative spellings of its arguments."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.cli.parsing.words import canonical_spelling, noun_forms
from magnetar.sync import Client
from tests.client.cli.bash import publish, shell

# Pipes in.


@pytest.mark.extended
def test_lines_are_taken_from_a_pipe(url: str) -> None:
    done = shell(url, "magnetar produce t", b"hi\r\nthere\n")

    assert (done.returncode, done.stdout) == (0, b""), done.stderr
    assert CliRunner().invoke(app, ["read", "t", "--url", url]).stdout_bytes == b"hi\nthere\n"


@pytest.mark.extended
def test_nothing_on_the_pipe_is_nothing_to_publish(url: str) -> None:
    done = shell(url, "magnetar produce t")

    assert done.returncode == 1
    assert b"nothing to publish: stdin is empty" in done.stderr
    with Client(url) as client:
        assert client.admin.topics.list("public/default").topics == ()


@pytest.mark.extended
def test_a_line_that_is_too_long_is_named_by_number(url: str, tmp_path: Path) -> None:
    file = tmp_path / "lines.txt"
    file.write_bytes(b"1\n2\n" + b"3" * (6 << 20) + b"\n4\n")

    done = shell(url, f"magnetar produce t -p a=b -f {file}")

    assert done.returncode == 1
    assert f"{file}, line 3 is too long".encode() in done.stderr
    assert b"2 messages are durable" in done.stderr


@pytest.mark.extended
def test_what_is_typed_in_another_encoding_goes_as_it_is(url: str) -> None:
    done = shell(url, "magnetar produce t -m $'gr\\xfcn'")

    assert (done.returncode, done.stdout) == (0, b""), done.stderr
    assert CliRunner().invoke(app, ["read", "t", "--url", url]).stdout_bytes == b"gr\xfcn\n"


# Pipes out.


@pytest.mark.extended
@pytest.mark.parametrize("command", ["consume", "consume --type shared", "pull"])
def test_only_what_was_read_is_acknowledged(url: str, command: str) -> None:
    publish(url, "t", 1_000)

    done = shell(url, f"magnetar {command} t -s s | head -3")
    left = CliRunner().invoke(app, f"pull t -s s --type exclusive -n 1 --wait-ms 10s --url {url}")

    assert (done.returncode, done.stdout, done.stderr) == (0, b"0\n1\n2\n", b"")
    assert left.stdout == "3\n", left.exception


@pytest.mark.extended
def test_a_message_of_many_lines_that_is_read_in_part_is_not_acknowledged(url: str) -> None:
    long = b"line\n" * 10_000
    with Client(url) as client:
        client.create_producer("t").send(long)

        shell(url, "magnetar consume t -s s | head -1")

        assert client.admin.subscriptions.stats("t", "s").backlog_messages == 1


@pytest.mark.extended
@pytest.mark.parametrize("command", ["consume t -s s", "read t --follow"])
def test_a_command_ends_with_its_reader_though_nothing_comes(url: str, command: str) -> None:
    publish(url, "t", 3)

    done = shell(url, f"magnetar {command} | head -3")

    assert (done.returncode, done.stdout, done.stderr) == (0, b"0\n1\n2\n", b"")


@pytest.mark.extended
def test_a_pipe_gets_every_line(url: str) -> None:
    publish(url, "t", 25_000)

    done = shell(url, "magnetar consume t -s s --wait-ms 500 | cksum; seq 0 24999 | cksum")

    first, second = done.stdout.splitlines()
    assert first == second


# Waiting.


@pytest.mark.extended
def test_waiting_for_a_server_is_reported_at_once_with_address_and_reason() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    url = f"magnetar://127.0.0.1:{port}"
    process = subprocess.Popen(
        [sys.executable, "-m", "magnetar", "produce", "t", "-m", "x", "--url", url],
        stderr=subprocess.PIPE,
    )
    with process:
        assert process.stderr is not None
        reported = process.stderr.readline()
        waits = process.poll() is None
        process.kill()

    assert waits
    assert f"127.0.0.1:{port}".encode() in reported and b"trying again for 10 s" in reported


# Words.


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("key_shared", "key-shared"),
        ("KeyShared", "key-shared"),
        ("Shared", "shared"),
        ("KEY-SHARED", "key-shared"),
        ("LZ4", "lz4"),
        ("n", "n"),
        ("N", "N"),
        ("ExclusiveWithFencing", "exclusive-with-fencing"),
    ],
)
def test_words_are_taken_in_any_spelling(typed: str, meant: str) -> None:
    assert canonical_spelling(typed) == meant


def test_a_noun_is_found_by_its_singular() -> None:
    for typed, meant in (("topic", "topics"), ("policy", "policies"), ("brokers", "brokers")):
        assert meant in noun_forms(typed)


@pytest.mark.parametrize(
    "line",
    [
        "consume t -s s -n 1 --type key_shared",
        "consume t -s s -n 1 --type Shared",
        "consume t -s s -n 1 --Hold_Failed_Keys --tag *",
        "pull t -s s --type KeyShared",
        "produce t -m x --compression ZSTD --access-mode wait_for_exclusive",
        "admin topic list",
        "admin Subscription list t",
        "admin topics why_space t",
        "admin subscriptions create t new --at Earliest",
    ],
)
def test_commands_options_and_choices_are_found(url: str, line: str) -> None:
    publish(url, "t", 1)

    done = CliRunner().invoke(app, [*line.split(), "--url", url])

    assert done.exit_code == 0, (done.output, done.exception)


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("topics list", "Did you mean 'admin topics'?"),
        ("Policies get", "'admin policies'"),
        ("produce t hello there", "magnetar produce t -m 'hello there'"),
        ("prodce t", "'produce'"),
    ],
)
def test_a_line_that_is_nearly_right_is_corrected(line: str, hint: str) -> None:
    done = CliRunner().invoke(app, line.split())

    assert done.exit_code == 2
    assert hint in done.output


def test_a_delivery_time_that_is_past_is_reported(url: str) -> None:
    for when, reported in (
        ("2001-01-31", "2001-01-31 is in the past"),
        ("1h", "1 message is durable"),
    ):
        done = CliRunner().invoke(app, ["produce", "t", "-m", "x", "--deliver", when, "--url", url])

        assert done.exit_code == 0
        assert done.stderr.splitlines()[0].removeprefix("--deliver: ").startswith(reported)


def test_every_command_and_option_is_spelt_so_that_it_is_found() -> None:
    def words(command: Any) -> Iterator[str]:
        parts = getattr(command, "commands", {})
        yield from parts
        for given in command.params:
            yield from (one[2:] for one in given.opts if one.startswith("--"))
        for part in parts.values():
            yield from words(part)

    found = {*words(typer.main.get_command(app))}

    assert "max-deliveries" in found
    assert {word for word in found if canonical_spelling(word) != word} == set()
