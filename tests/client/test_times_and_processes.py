"""The SDK accepts a datetime for a time, and tells the broker which process it is."""

import os
from datetime import UTC, datetime, timedelta

import pytest

from magnetar.cli.app import app
from magnetar.errors import InvalidArgument
from magnetar.sync import Client
from magnetar.wire import user_agent
from tests.client.one_message import send_one

DUE = datetime(2999, 1, 1, tzinfo=UTC)


@pytest.fixture
def client(url):
    with Client(url) as client:
        yield client


@pytest.mark.parametrize("partitions", [0, 2])
@pytest.mark.parametrize("due", [DUE, DUE.astimezone().replace(tzinfo=None)])
def test_a_message_is_due_at_a_datetime(client, partitions, due):
    client.admin.topics.create("t", partitions)
    with client.create_producer("t") as producer:
        producer.send(b"", deliver_at=due)

    assert client.admin.topics.stats("t").next_due_ms == DUE.timestamp() * 1000


@pytest.mark.parametrize("partitions", [0, 2])
def test_a_seek_goes_to_a_datetime(client, partitions):
    client.admin.topics.create("t", partitions)
    subscriptions, earlier = client.admin.subscriptions, datetime.now(UTC) - timedelta(hours=1)
    with client.subscribe("t", "s") as consumer, client.create_reader("t") as reader:
        send_one(client, "t", b"one")
        reader.read_next(30_000)

        subscriptions.seek("t", "s", DUE)
        assert subscriptions.stats("t", "s").backlog_messages == 0
        consumer.seek(earlier)
        reader.seek(earlier)

        assert consumer.receive(30_000).data == reader.read_next(30_000).data == b"one"
        with pytest.raises(InvalidArgument, match="from 1970 on"):
            consumer.seek(datetime.min.replace(tzinfo=UTC))


def test_a_delivery_time_in_seconds_is_refused(client):
    with client.create_producer("t") as producer:
        for time_ms in (0, 1, 1_800_000_000_000):
            producer.send(b"", deliver_at=time_ms)

        with pytest.raises(InvalidArgument, match="probably in seconds"):
            producer.send(b"", deliver_at=1_800_000_000)


def test_statistics_name_the_process_and_host_of_a_client(url, monkeypatch, capsys):
    monkeypatch.setattr(user_agent.platform, "node", lambda: "wéb (1)")
    process = f"{os.getpid()}@w_b__1_"
    with Client(url) as client:
        client.admin.topics.create("t", 2)
        with client.create_producer("t") as producer, client.subscribe("t", "s"):
            for key in "abcdefgh":
                producer.send(b"", partition_key=key)
            stats = client.admin.topics.stats("t")
            app(["admin", "topics", "stats", "t", "--url", url], standalone_mode=False)

    clients = [one.client for one in (*stats.producers, *stats.subscriptions[0].consumers)]
    assert {one.client_id for one in clients} == {process}
    rows = [row for row in capsys.readouterr().out.splitlines() if row.lstrip().startswith("~")]
    assert [(process in row, row.split()[-1]) for row in rows] == [(True, "0"), (True, "1")]


def test_another_client_has_no_process():
    assert user_agent.process_of("grpc-java-netty/1.60 (1@linux)") == ""
    assert user_agent.process_of("magnetar-python/0.5.0 grpc-c/1 (linux; chttp2)") == ""
