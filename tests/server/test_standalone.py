"""`magnetar standalone` as people run it: a process, killed with SIGKILL, started again."""

import signal
import subprocess

import pytest

from magnetar.sync import Client
from tests.server.standalone import ENVIRONMENT, RUN_LIMIT_S, Standalone, standalone

__all__ = ["standalone"]

LINES = 100_000
KILL_AT = 30_000


@pytest.mark.extended
def test_every_acknowledged_line_once_and_in_order_through_kills(standalone: Standalone) -> None:
    """Killed while lines are published, and again afterwards, on the same data."""
    standalone.start()
    publishing = subprocess.Popen(
        standalone.command("produce", "t", "-f", "-"),
        stdin=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=ENVIRONMENT,
    )
    assert publishing.stdin is not None and publishing.stderr is not None
    lines = [b"%d" % number for number in range(1, LINES + 1)]
    publishing.stdin.write(b"\n".join(lines[:KILL_AT]) + b"\n")
    publishing.stdin.flush()
    read_before_the_kill = standalone.consume("before", KILL_AT // 2)
    standalone.kill()
    standalone.start()
    publishing.stdin.write(b"\n".join(lines[KILL_AT:]) + b"\n")
    publishing.stdin.close()
    told = publishing.stderr.read()
    publishing.stderr.close()
    assert publishing.wait(RUN_LIMIT_S) == 0, told

    standalone.kill()
    standalone.start()

    assert told.decode().splitlines()[-1] == f"{LINES} messages are durable"
    assert read_before_the_kill == lines[: KILL_AT // 2]
    assert standalone.consume("s", LINES) == lines
    assert standalone.kill(signal.SIGTERM) == 0


@pytest.mark.extended
def test_what_was_acknowledged_stays_so_after_a_kill(standalone: Standalone) -> None:
    standalone.start()
    subprocess.run(
        standalone.command("produce", "t", *(f"-m{number}" for number in range(10))),
        check=True,
        timeout=RUN_LIMIT_S,
        env=ENVIRONMENT,
        stderr=subprocess.DEVNULL,
    )

    first = standalone.consume("s", 4)
    standalone.kill()
    standalone.start()

    assert first + standalone.consume("s", 6) == [b"%d" % number for number in range(10)]


@pytest.mark.slow
def test_a_lost_log_is_given_up_and_topics_go_on(standalone: Standalone) -> None:
    """The only copy: what was in the file is gone, which an operator accepts."""
    standalone.start()
    publish(standalone, "before")
    standalone.kill()
    for file in (standalone.data / "bookie" / "log").glob("log-*"):
        file.unlink()
    standalone.start("--accept-loss")
    publish(standalone, "after")
    assert standalone.consume("s", 1) == [b"after"]


def publish(standalone: Standalone, text: str) -> None:
    subprocess.run(
        standalone.command("produce", "t", f"-m{text}"),
        check=True,
        timeout=RUN_LIMIT_S,
        capture_output=True,
        env=ENVIRONMENT,
    )


@pytest.mark.extended
def test_access_keys_need_no_option_and_survive_a_restart(standalone: Standalone) -> None:
    standalone.start()
    with Client(standalone.url) as client:
        client.admin.users.create("app", "password", tenant="public")
        client.admin.users.create_access_key("app", tenant="public")
    standalone.kill()
    standalone.start()

    with Client(standalone.url) as client:
        assert client.admin.users.reencrypt_access_keys() == 0  # with another key, this raises
    assert (standalone.data / "secrets.key").stat().st_mode & 0o777 == 0o600


@pytest.mark.extended
def test_other_users_cannot_read_a_new_data_folder(standalone: Standalone) -> None:
    standalone.start()

    modes = [(standalone.data / name).stat().st_mode for name in ("metadata", "bookie")]

    assert not any(mode & 0o007 for mode in modes)
