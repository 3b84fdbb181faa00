"""Settings files of the command line: keys are spelt like options, and none is ignored."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer

from magnetar.cli.app import app, main
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.errors import to_exception
from server.local.ports import free_port


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "magnetar", *arguments], capture_output=True, text=True, timeout=60
    )


@pytest.mark.extended
def test_a_file_gives_options_by_their_names_on_the_command_line(tmp_path: Path) -> None:
    file = tmp_path / "magnetar.toml"
    file.write_text('[bookie]\nmetadata = "nowhere://x"\nid = "b1"\ndata = "/nonexistent"\n')

    done = run("--config", str(file), "bookie")

    assert done.returncode == 1
    assert "invalid metadata URL 'nowhere://x'" in done.stderr


@pytest.mark.extended
def test_the_address_of_a_service_in_kubernetes_is_no_port(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "PORT": "tcp://10.0.0.1:6650",
        "SERVICE_HOST": "10.0.0.1",
        "SERVICE_PORT": "6650",
        "SERVICE_PORT_CLIENTS": "6650",
        "PORT_6650_TCP": "tcp://10.0.0.1:6650",
        "PORT_6650_TCP_ADDR": "10.0.0.1",
    }.items():
        monkeypatch.setenv(f"MAGNETAR_BROKER_{name}", value)

    done = run("config", "show", "broker")

    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.extended
def test_an_option_that_may_be_repeated_takes_a_single_setting(tmp_path: Path) -> None:
    file = tmp_path / "magnetar.toml"
    file.write_text('[produce]\nmessage = "hi"\nproperty = ["a=b", "c"]\n')

    done = run("--config", str(file), "produce", "t")

    assert "invalid property 'c'; write KEY=VALUE" in done.stderr


@pytest.mark.extended
def test_a_setting_nobody_knows_is_refused_with_the_known_ones(tmp_path: Path) -> None:
    file = tmp_path / "magnetar.toml"
    file.write_text('[consume]\nsubscripton = "s"\n')

    done = run("--config", str(file), "consume", "t", "-s", "s")

    assert done.returncode == 2
    assert "[consume] has no setting 'subscripton'" in done.stderr
    assert "subscription" in done.stderr


@pytest.mark.extended
def test_an_unreachable_server_is_one_clear_line_and_what_to_do(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    address = f"127.0.0.1:{free_port()}"
    arguments = ["produce", "t", "-m", "x", "--url", f"magnetar://{address}"]
    monkeypatch.setattr(sys, "argv", ["magnetar", *arguments])
    monkeypatch.setattr("magnetar.cli.connected.TIMEOUT_S", 1.0)
    monkeypatch.setattr("magnetar.cli.app._log_retries", lambda: None)
    monkeypatch.setenv("GRPC_VERBOSITY", "ERROR")

    with pytest.raises(SystemExit) as ended:
        main()

    [line] = capsys.readouterr().err.splitlines()
    assert ended.value.code == 1
    assert address in line and "is it running there" in line


def test_a_broker_that_responded_is_not_reported_as_missing(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refused() -> None:
        raise to_exception(pb.Error(code=pb.UNAVAILABLE, message="the broker is stopping"))

    monkeypatch.setattr("magnetar.cli.app.app", refused)
    monkeypatch.setattr("magnetar.cli.app._log_retries", lambda: None)
    monkeypatch.setenv("GRPC_VERBOSITY", "ERROR")

    with pytest.raises(SystemExit):
        main()

    assert capsys.readouterr().err == "magnetar: ConnectionFailed: the broker is stopping\n"


def test_what_a_command_does_is_shown_whole_in_the_list_of_commands() -> None:
    def cut(group: Any, path: str) -> Iterator[str]:
        parts = getattr(group, "commands", {})
        for name, command in parts.items():
            width = 80 - 2 - 6 - max(map(len, parts))
            if command.get_short_help_str(width).endswith("..."):
                yield f"{path} {name}"
            yield from cut(command, f"{path} {name}")

    assert list(cut(typer.main.get_command(app), "magnetar")) == []


@pytest.mark.extended
def test_a_command_is_not_selected_through_the_environment() -> None:
    assert "MAGNETAR__VERSION" not in run("--help").stdout
