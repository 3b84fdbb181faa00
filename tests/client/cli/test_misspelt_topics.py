"""Suggestions for misspelt topic names."""

import sys

import pytest
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.cli.connected import connected, now_ms, warn_of_new_topics
from magnetar.errors import TopicNotFound
from magnetar.sync import Client


@pytest.fixture
def orders(url: str) -> str:
    """The URL of a broker that has some topics."""
    with Client(url) as client:
        for topic in ("orders", "events-1"):
            client.admin.topics.create(topic)
    return url


@pytest.mark.parametrize(
    "line",
    [
        "admin topics stats ordres",
        "admin subscriptions list Orders",
        "read oders",
        "admin topics delete order --yes",
        "dlq list orderss",
    ],
)
def test_an_error_names_the_topic_that_was_meant(orders: str, line: str) -> None:
    done = CliRunner().invoke(app, [*line.split(), "--url", orders])

    assert isinstance(done.exception, TopicNotFound), done.output
    assert str(done.exception).endswith("does not exist; did you mean orders?")


@pytest.mark.parametrize("topic", ["invoices", "events-2"])
def test_an_error_names_no_topic_that_is_called_otherwise(orders: str, topic: str) -> None:
    done = CliRunner().invoke(app, ["admin", "topics", "stats", topic, "--url", orders])

    assert str(done.exception).endswith(f"{topic} does not exist")


@pytest.mark.parametrize(
    ("terminal", "topic", "reported"),
    [
        (True, "ordres", "ordres is a new topic; did you mean orders?\n"),
        (True, "events-2", ""),
        (True, "orders", ""),
        (False, "ordres", ""),
    ],
)
def test_the_user_is_warned_of_a_topic_made_by_mistake(
    orders: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    terminal: bool,
    topic: str,
    reported: str,
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: terminal)
    began_ms = now_ms()

    with connected(orders) as client, client.create_producer(topic):
        warn_of_new_topics(client, [topic], began_ms)

    assert capsys.readouterr().err == reported


def test_an_error_explains_how_to_write_a_pattern(
    orders: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    began_ms = now_ms()

    with connected(orders) as client, client.subscribe("ord*", "s"):
        warn_of_new_topics(client, ["ord*"], began_ms, may_be_patterns=True)

    assert capsys.readouterr().err == (
        "ord* is a new topic; for all topics that match, write --pattern 'public/default/ord.*'\n"
    )
