"""The commands of queues and exchanges say how many messages they discard."""

import json

import pytest
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.sync import Client
from tests.client.cli.admin_shell import shell
from tests.client.cli.terminal import terminal
from tests.client.one_message import send_one

pytestmark = pytest.mark.extended

__all__ = ["shell", "terminal"]


@pytest.fixture
def jobs(url):
    """A client, and a queue with three messages."""
    with Client(url) as client:
        client.admin.queues.create("jobs")
        for _ in range(3):
            send_one(client, client.admin.queues.get("jobs").queue.topic, b"job")
        yield client


@pytest.mark.parametrize("verb", ["purge", "delete"])
def test_a_queue_is_counted_before_the_question(jobs, shell, verb):
    assert "which discards 3 messages" in str(shell.error(f"queues {verb} jobs"))
    assert shell.json(f"queues {verb} jobs --yes")["messages"] == 3


def test_the_delayed_messages_of_an_exchange_are_counted(jobs, shell, url):
    exchanges = jobs.admin.exchanges
    exchanges.create("läter", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    exchanges.create("plain", "fanout")
    words = ["exchanges", "publish", "läter", "key", "x", "--header", "x-delay=3600000"]
    done = CliRunner().invoke(app, [*words, "--url", url])
    assert done.exit_code == 0, done.output

    assert "which discards 1 message;" in str(shell.error("exchanges delete läter"))
    assert shell.json("exchanges delete läter --yes")["messages"] == 1
    assert shell.json("exchanges delete plain --yes")["messages"] == 0


@pytest.mark.parametrize("option", ["", "--operator"])
def test_a_lower_limit_needs_consent(jobs, shell, option):
    shell.text(f"queues set-policy short ^jobs max-length=100 {option}")
    line = f"queues set-policy short ^jobs max-length=1 {option}"

    done = shell.run(line)

    assert "add --yes" in str(done.exception)
    assert "discards 2 of its 3 waiting" in done.stderr
    assert jobs.admin.queues.get("jobs").messages == 3
    shell.text(f"{line} --yes")


def test_deleting_a_policy_that_hides_a_lower_limit_needs_consent(jobs, shell, terminal):
    shell.text("queues set-policy long ^jobs max-length=100 --priority 1")
    shell.text("queues set-policy short ^jobs max-length=1")

    done = shell.run("queues delete-policy long")

    assert "not confirmed" in str(done.exception)
    assert "discards 2 of its 3 waiting" in done.stderr
    assert len(jobs.admin.queues.policies()) == 2
    terminal.append("long")
    shell.text("queues delete-policy long")
    shell.text("queues delete-policy short")


def test_a_short_queue_over_a_topic_with_messages_needs_consent(jobs, shell):
    for _ in range(3):
        send_one(jobs, "mails", b"mail")

    done = shell.run("queues create mails --argument x-max-length=1")

    assert "add --yes" in str(done.exception)
    assert "discards 2 of its 3 waiting" in done.stderr
    shell.text("queues create empty --argument x-max-length=1")
    shell.text("queues create mails --argument x-max-length=1 --yes")


def test_an_import_with_a_lower_limit_needs_consent(jobs, url, tmp_path):
    policy = {"vhost": "/", "name": "short", "pattern": "^jobs", "definition": {"max-length": 1}}
    file = tmp_path / "definitions.json"
    file.write_text(json.dumps({"policies": [policy]}))
    words = ["exchanges", "import", str(file), "--url", url]

    done = CliRunner().invoke(app, words)

    assert "add --yes" in str(done.exception)
    assert "discards 2 of its 3 waiting" in done.stderr
    assert jobs.admin.queues.policies() == ()
    assert CliRunner().invoke(app, [*words, "--yes"]).exit_code == 0
    assert len(jobs.admin.queues.policies()) == 1
