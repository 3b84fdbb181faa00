"""`magnetar dlq` against a cluster of one process."""

import json

import pytest
from typer.testing import CliRunner

from magnetar.cli.app import app
from tests.documented_programs import url

pytestmark = pytest.mark.extended


__all__ = ["url"]


def invoke(*arguments: str, url: str):
    return CliRunner().invoke(app, [*arguments, "--url", url], catch_exceptions=False)


def run(*arguments: str, url: str) -> str:
    done = invoke(*arguments, url=url)
    assert done.exit_code == 0, done.stderr
    return done.stdout


def marked(where: str, url: str, message: str, **marks: str) -> None:
    options = [
        part for name, value in marks.items() for part in ("-p", f"dead_letter.{name}={value}")
    ]
    run("produce", where, "-m", message, *options, url=url)


def subscribe(topic: str, name: str, url: str) -> None:
    run("admin", "topics", "create", topic, url=url)
    run("admin", "subscriptions", "create", topic, name, url=url)


def test_dead_letters_are_listed_shown_and_moved_back(url: str) -> None:
    dead_topic = "cli-orders-audit-dead"
    subscribe("cli-orders", "audit", url)
    marked(
        dead_topic,
        url,
        "first",
        topic="cli-orders",
        subscription="audit",
        attempts="3",
        reason="no such customer",
        failed_at_ms="1700000000000",
    )
    marked(
        dead_topic,
        url,
        "second",
        topic="cli-orders",
        subscription="audit",
        attempts="3",
        reason="timeout",
        failed_at_ms="1700000000000",
    )
    none = run("dlq", "redrive", dead_topic, "--filter", "tag = 'x'", url=url)
    assert none == ""  # and now the subscription that keeps them is there

    rows = json.loads(run("dlq", "list", dead_topic, "--json", url=url))
    assert [(row["topic"], row["attempts"], row["reason"]) for row in rows] == [
        ("cli-orders", 3, "no such customer"),
        ("cli-orders", 3, "timeout"),
    ]
    shown = run("dlq", "peek", dead_topic, "-n", "1", url=url)
    assert "dead_letter.reason: no such customer" in shown and "  first" in shown

    moved = json.loads(
        run(
            "dlq",
            "redrive",
            dead_topic,
            "--json",
            "--filter",
            "dead_letter.reason LIKE '%time%'",
            url=url,
        )
    )
    assert moved == [{"moved": 1, "topic": "persistent://public/default/cli-orders"}]
    printed = run("consume", "cli-orders", "-s", "audit", "-n", "1", url=url)
    assert printed == "second\n"
    assert "first" in run("dlq", "peek", dead_topic, url=url)


def test_a_dead_letter_of_a_senseless_time_is_listed(url: str) -> None:
    marked("cli-far-dead", url, "one", topic="cli-far", subscription="s", failed_at_ms="9" * 18)
    run("dlq", "redrive", "cli-far-dead", "--filter", "tag = 'x'", url=url)

    rows = json.loads(run("dlq", "list", "cli-far-dead", "--json", url=url))

    assert [row["failed_at"] for row in rows] == ["9" * 18 + " ms"]


def test_that_there_are_no_dead_letters_is_told(url: str) -> None:
    subscribe("cli-none", "s", url)
    marked("cli-none-dead", url, "one", topic="cli-none", subscription="s")
    run("dlq", "redrive", "cli-none-dead", url=url)

    for verb in ("list", "peek"):
        done = invoke("dlq", verb, "cli-none-dead", url=url)
        assert (done.exit_code, done.stdout, done.stderr) == (0, "", "no dead letters\n"), verb


def test_a_redrive_to_a_topic_that_is_gone_fails(url: str) -> None:
    marked("cli-gone-dead", url, "one", topic="cli-gone", subscription="s")

    done = invoke("dlq", "redrive", "cli-gone-dead", url=url)

    assert done.exit_code == 1
    assert "topic persistent://public/default/cli-gone no longer exists" in done.stderr
    assert "one" in run("dlq", "peek", "cli-gone-dead", url=url)


def test_what_cannot_go_back_is_told(url: str) -> None:
    run("produce", "cli-lost", "-m", "one", "-m", "two", url=url)

    done = invoke("dlq", "redrive", "cli-lost", url=url)

    assert done.exit_code == 0
    assert (
        "2 remain: name no original topic and subscription; name a topic with --to" in done.stderr
    )
    run("dlq", "redrive", "cli-lost", "--to", "cli-found", url=url)
    assert run("consume", "cli-found", "-s", "s", "-n", "2", url=url) == "one\ntwo\n"
