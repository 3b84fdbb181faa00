"""Dead letters are listed a page at a time."""

import json

import pytest
from typer.testing import CliRunner

from broker.service.administration.messages import stored_messages
from magnetar import MessageId
from magnetar.cli.app import app
from magnetar.errors import InvalidArgument
from magnetar.sync import Client

pytestmark = pytest.mark.extended


def filled(url, count, partitions=0, **producer_options):
    with Client(url) as client:
        client.admin.topics.create("t", partitions=partitions)
        client.admin.subscriptions.create("t", "redrive")
        producer = client.create_producer("t", **producer_options)
        return [str(one) for one in producer.send_many([b"x"] * count).result()]


def listed(url, *options):
    done = CliRunner().invoke(app, ["dlq", "list", "t", "--json", *options, "--url", url])
    assert done.exit_code == 0, done.exception
    return [row["message_id"] for row in json.loads(done.stdout)], done.stderr


def test_more_are_listed_than_one_call_returns(url):
    ids = filled(url, 2100)

    assert listed(url, "-n", "2100") == (ids, "")
    assert listed(url) == (
        ids[:100],
        f"there are more: raise -n, or continue with --after {ids[99]}\n",
    )


@pytest.mark.parametrize("partitions", [0, 3])
@pytest.mark.parametrize("answer_bytes", [2, 1 << 20])
def test_pages_have_every_message_once(url, monkeypatch, partitions, answer_bytes):
    monkeypatch.setattr(stored_messages, "PEEK_BYTES", answer_bytes)
    ids, found, after = filled(url, 20, partitions, batching_max_messages=3), [], []

    for _ in range(3):
        page, hint = listed(url, "-n", "7", *after)
        found += page
        after = hint.partition("continue with")[2].split()

    assert sorted(found) == sorted(ids) and not after


@pytest.mark.parametrize("start", [MessageId(7, 0, 0, 0), MessageId(-1, 10**9, 0, 0)])
def test_a_start_in_another_topic_is_refused(url, start):
    filled(url, 1)

    with Client(url) as client, pytest.raises(InvalidArgument, match="not"):
        client.admin.subscriptions.peek("t", "redrive", after=[start])
