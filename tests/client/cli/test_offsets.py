"""Offsets are shown and accepted where message ids are, and a seek says what it did."""

import asyncio
import json
import re
import sys

import pytest
from typer.testing import CliRunner

from magnetar import InitialPosition, MessageId
from magnetar.cli.app import app
from magnetar.errors import InvalidArgument, MessageNotFound
from magnetar.sync import Client
from tests.broker.access import guarded
from tests.client.cli.admin_shell import shell
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended

__all__ = ["shell"]


@pytest.fixture
def orders(url):
    """A client, and ten messages in two batches and ledgers. Each payload is the offset."""
    with Client(url) as client:
        client.admin.topics.create("orders")
        for subscription in ("billing", "archive"):
            client.admin.subscriptions.create("orders", subscription)
        for first in (0, 5):
            lines = "".join(f"{offset}\n" for offset in range(first, first + 5))
            run(url, "produce orders", input=lines)
            client.admin.topics.unload("orders")
        yield client


def run(url, line, **options) -> str:
    done = CliRunner().invoke(app, [*line.split(), "--url", url], **options)
    assert done.exit_code == 0, (done.output, done.exception)
    return done.stdout


def test_each_offset_names_the_message_that_has_it(orders) -> None:
    reader = orders.create_reader("orders", InitialPosition.Earliest)
    received = [reader.read_next(30_000) for _ in range(10)]

    assert any(message.message_id.batch_index for message in received)
    for offset, message in enumerate(received):
        assert message.offset == offset
        assert orders.admin.messages.id_at("orders", offset) == message.message_id
        assert orders.admin.messages.get("orders", message.message_id).offset == offset


def test_commands_take_and_show_offsets(orders, shell, url) -> None:
    shell.text("subscriptions create orders late --at offset:8")

    assert shell.json("subscriptions peek orders late")[0]["offset"] == 8
    assert shell.text("messages get orders offset:7 --raw") == "7"
    assert run(url, "read orders --at offset:3 -n 3") == "3\n4\n5\n"
    assert json.loads(run(url, "read orders --at offset:9 --json"))["offset"] == 9
    assert json.loads(run(url, "trace orders offset:6 --json"))["message"]["data"] == "6"
    assert json.loads(run(url, "search orders --contains 4 --json"))["offset"] == 4
    letters = json.loads(run(url, "dlq list orders -s billing --after offset:7 --json"))
    assert [letter["offset"] for letter in letters] == [8, 9]
    assert MessageId.parse(shell.text("messages last-id orders"))


def test_tables_show_the_offsets(orders, url, capsys, monkeypatch) -> None:
    for line, shown in {
        "admin messages get orders offset:0": r"offset +0\n",
        "trace orders offset:6": r"offset +6\n",
        "dlq list orders -s billing": r"OFFSET",
        "dlq peek orders -s billing": r" offset:0 ",
    }.items():
        app([*line.split(), "--url", url], standalone_mode=False)
        assert re.search(shown, capsys.readouterr().out), line
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    app(["admin", "messages", "last-id", "orders", "--url", url], standalone_mode=False)
    assert capsys.readouterr().out.endswith(" offset:9\n")


def test_a_seek_says_how_many_messages_it_skips_or_repeats(orders, shell) -> None:
    forward = shell.run("subscriptions seek orders billing offset:7 --yes")
    back = shell.run("subscriptions seek orders billing offset:4 --yes")
    to_start = shell.run("subscriptions seek orders billing earliest --yes")
    orders.admin.topics.truncate("orders")
    in_vain = shell.run("subscriptions seek orders billing earliest --yes")

    assert forward.stdout == ""
    assert forward.stderr.endswith("from 10 to 3 messages, so it skips 7\n")
    assert back.stderr.endswith("from 3 to 6 messages, so 3 will be delivered again\n")
    assert "all messages that the topic still stores" in to_start.stderr
    assert "stays at 0 messages; the topic stores no messages" in in_vain.stderr


def test_a_seek_to_an_offset_that_is_not_stored_changes_nothing(orders, shell, url) -> None:
    orders.admin.topics.truncate("orders")
    run(url, "produce orders", input="10\n")

    for offset, remedy in ((9, "next stored offset is 10"), (11, "next message gets offset 11")):
        error = shell.error(f"subscriptions seek orders billing offset:{offset} --yes")
        assert isinstance(error, MessageNotFound)
        assert remedy in str(error)
    assert orders.admin.subscriptions.stats("orders", "billing").backlog_messages == 1


def test_an_offset_needs_a_partition(shell, url) -> None:
    shell.text("topics create clicks --partitions 2")
    run(url, "produce clicks-partition-1", input="a\nb\n")

    assert "name the partition" in str(shell.error("messages get clicks offset:1"))
    assert shell.text("messages get clicks-partition-1 offset:1 --raw") == "b"


def test_a_malformed_offset_gets_the_right_form(shell) -> None:
    for text in ("40", "offset:", "offset:-1", "offset:3:40", "offset:" + "9" * 19):
        for line in (f"messages get orders {text}", f"subscriptions seek orders a {text} --yes"):
            error = shell.error(line)
            assert isinstance(error, InvalidArgument)
            assert "offset:40" in str(error)


async def test_a_compacted_value_is_found_after_its_ledger_was_deleted() -> None:
    async with (
        InProcessCluster() as cluster,
        cluster.broker("b1") as node,
        guarded.client(node) as client,
    ):
        admin = client.admin
        async with await client.create_producer("t") as producer:
            ids = [await producer.send(b"a", partition_key="a")]
            ids += await asyncio.gather(
                *(producer.send(key.encode(), partition_key=key) for key in "aaba")
            )
        assert ids[3].batch_index
        await admin.subscriptions.create("t", "s", start=InitialPosition.Earliest)
        await admin.topics.unload("t")
        await admin.topics.compact("t")
        topic = await node.broker.existing_topic("t")
        await eventually(lambda: topic.log.compacted_run)
        await admin.subscriptions.skip("t", "s", 5)

        async def is_deleted() -> bool:
            await topic.maintain()
            return topic.log.was_trimmed(ids[3].ledger_id)

        await eventually(is_deleted)
        assert await admin.messages.id_at("t", 3) == ids[3]
        assert (await admin.messages.get("t", ids[3])).data == b"b"
        with pytest.raises(MessageNotFound, match=r"next stored offset is [12]"):
            await admin.messages.id_at("t", 0)
        for replaced in ids[:3]:
            with pytest.raises(MessageNotFound):
                await admin.messages.get("t", replaced)
