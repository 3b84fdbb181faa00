"""The command line with partitioned topics, lists and patterns, against a real broker."""

from collections.abc import Iterator

import pytest
from typer.testing import CliRunner

from magnetar.cli.app import app
from magnetar.entry import Codec
from magnetar.errors import InvalidArgument
from magnetar.sync import Client
from tests.client.partitioned import TIMEOUT_MS


@pytest.fixture
def client(url: str) -> Iterator[Client]:
    with Client(url) as made:
        yield made


def magnetar(url: str, *arguments: str, given: str = "") -> list[str]:
    """Return the lines that a command prints. It must succeed."""
    done = CliRunner().invoke(app, [*arguments, "--url", url], input=given)
    assert done.exit_code == 0, (done.output, done.exception)
    return done.stdout.splitlines()


def refused(url: str, *arguments: str) -> str:
    """Return the one line that a command fails with. It must print nothing else."""
    done = CliRunner().invoke(app, [*arguments, "--url", url])
    assert isinstance(done.exception, InvalidArgument) and not done.output, done.output
    [line] = str(done.exception).splitlines()
    return line


@pytest.mark.extended
def test_lines_go_through_a_partitioned_topic_and_a_named_run_is_stored_once(
    url: str,
    client: Client,
) -> None:
    client.admin.topics.create("many", 4)
    lines = [str(number) for number in range(1_000)]
    for _ in range(2):
        magnetar(url, "produce", "many", "-f", "-", "--name", "run", given="\n".join(lines) + "\n")

    printed = magnetar(url, "consume", "many", "-s", "s", "-n", "1000")
    printed += magnetar(url, "consume", "many", "-s", "s", "--wait-ms", "500")

    assert sorted(printed, key=int) == lines
    for index in range(4):
        stats = client.admin.topics.stats(f"many-partition-{index}")
        assert [subscription.name for subscription in stats.subscriptions] == ["s"]


@pytest.mark.extended
def test_a_key_keeps_the_lines_together(url: str, client: Client) -> None:
    client.admin.topics.create("keyed", 4)
    magnetar(url, "produce", "keyed", "-f", "-", "--key", "k", given="1\n2\n3\n")

    stored = client.admin.topics.stats("keyed")
    assert sorted(one.messages for one in stored.partitions) == [0, 0, 0, 3]


@pytest.mark.extended
def test_what_is_said_of_lines_goes_with_them(url: str, client: Client) -> None:
    client.admin.topics.create("said", 2)
    magnetar(
        url,
        "produce",
        "said",
        "-f",
        "-",
        "--ordering-key",
        "driver-7",
        "--event-time",
        "2026-01-31T09:30+00:00",
        "--compression",
        "zstd",
        given="long line " * 100 + "\nshort\n",
    )

    reader = client.create_reader("said")
    messages = [reader.read_next(TIMEOUT_MS) for _ in range(2)]

    assert sorted(len(message.data) for message in messages) == [5, 1_000]
    assert {message.entry.view.header.codec for message in messages} == {Codec.ZSTD}
    for message in messages:
        assert message.ordering_key == "driver-7"
        assert message.event_timestamp == 1_769_851_800_000


@pytest.mark.extended
def test_an_event_time_is_a_point_in_time(url: str) -> None:
    error = refused(url, "produce", "said", "-m", "x", "--event-time", "30m")

    assert "'30m'; expected a time (2026-01-31T09:30, or milliseconds since 1970)" in error


@pytest.mark.extended
def test_lines_are_delivered_later(url: str, client: Client) -> None:
    magnetar(url, "produce", "later", "-m", "soon", "--deliver", "100ms")
    magnetar(url, "produce", "later", "-m", "far", "--deliver", "2100-01-31T09:30+00:00")

    assert magnetar(url, "consume", "later", "-s", "s", "-n", "1") == ["soon"]
    [waiting] = (client.admin.schedule.list("later")).messages
    assert waiting.deliver_at_ms == 4_105_071_000_000


@pytest.mark.extended
def test_several_topics_and_patterns_are_consumed(url: str) -> None:
    for topic in ("orders-eu", "orders-us", "zebras"):
        magnetar(url, "produce", topic, "-m", f"of {topic}")

    matching = magnetar(
        url, "consume", "--pattern", "public/default/orders-.*", "-s", "p", "-n", "2"
    )
    listed = magnetar(url, "consume", "orders-eu", "zebras", "-s", "l", "-n", "2")

    assert sorted(matching) == ["of orders-eu", "of orders-us"]
    assert sorted(listed) == ["of orders-eu", "of zebras"]


@pytest.mark.extended
def test_a_pattern_that_cannot_be_used_is_one_clear_line(url: str) -> None:
    for arguments in (("--pattern", "("), ("orders", "--pattern", "x"), ()):
        assert refused(url, "consume", *arguments, "-s", "s")
