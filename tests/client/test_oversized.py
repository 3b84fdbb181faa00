"""Oversized messages and requests fail alone and at once, with a short error."""

import pytest

from magnetar.entry import Codec, encode_batch
from magnetar.errors import InvalidArgument, InvalidTopicName, MessageTooLarge
from magnetar.receiving.consumer import TopicConsumer
from magnetar.sync import Client
from magnetar.topic import TopicName


async def test_too_many_properties_fail_only_their_message(client):
    producer = await client.create_producer("t")
    earlier = producer.send(b"before")

    with pytest.raises(InvalidArgument, match="too many properties: 65536, the limit is 65535"):
        producer.send(b"x", dict.fromkeys(map(str, range(65_536)), ""))

    assert await earlier < await producer.send(b"after")


async def test_an_encoded_batch_is_checked_by_its_largest_message_before_compression(client):
    producer = await client.create_producer("t", "p")
    limit = producer.max_message_size_bytes

    def batch(*sizes):
        return encode_batch("p", 0, [*map(bytes, sizes)], publish_time_ms=1, codec=Codec.ZSTD)

    with pytest.raises(MessageTooLarge, match="before compression"):
        producer.send_batch(batch(1, limit + 1))
    await producer.send_batch(batch(1, limit))


@pytest.mark.parametrize(
    ("option", "value", "problem"),
    [
        ("time_to_live", 10**18, "time_to_live must be at most .*, not 1000000000000000000;"),
        ("deliver_after", 10**18, "deliver_after is too long: 1000000000000000000;"),
        ("deliver_after", -(10**18), "too far in the past: -1000000000000000000;"),
        ("deliver_after", 10**400, "too long"),
        ("time_to_live", 1e308, "not a duration"),
    ],
    ids=lambda value: str(value)[:20],
)
async def test_a_duration_out_of_range_is_named_as_it_was_given(client, option, value, problem):
    producer = await client.create_producer("t")

    with pytest.raises(InvalidArgument, match=problem):
        producer.send(b"x", **{option: value})


@pytest.mark.parametrize("form", ["{}", "{}/b/c", "{}://a/b/c", "{}/b"])
@pytest.mark.parametrize("size", [5_000, 100_000])
def test_an_error_does_not_repeat_a_long_topic_name(form, size):
    with pytest.raises(InvalidTopicName) as refused:
        TopicName.parse(form.format("x" * size))

    assert len(str(refused.value)) < 1_500


def test_any_oversized_error_keeps_its_problem_and_its_remedy():
    text = str(InvalidArgument(f"no such name: {'x' * 100_000}; choose another"))

    assert text.startswith("no such name") and text.endswith("choose another") and len(text) < 600


def test_a_request_above_the_frame_size_is_not_sent(url, monkeypatch):
    monkeypatch.setattr("magnetar.links.broker_channels.MAX_FRAME_BYTES", 1_000)
    long = "a=1 OR " * 200 + "a=1"

    with Client(url) as client:
        for call in (
            lambda: client.subscribe("t", "s", filter=long),
            lambda: client.create_puller("t", "s", filter=long).pull(1),
            lambda: client.create_producer("t", properties={"a": long}),
            lambda: client.redrive("t", filter=long),
            lambda: client.admin.subscriptions.create("t", long),
        ):
            with pytest.raises(InvalidArgument, match="more than the limit of 1,000"):
                call()
        client.create_producer("t").send(b"x")


def test_a_refused_consumer_waits_for_no_close_response(url, monkeypatch):
    goodbyes = []

    async def send_close(consumer):
        goodbyes.append(consumer)

    monkeypatch.setattr(TopicConsumer, "_send_close", send_close)

    with Client(url) as client:
        with pytest.raises(InvalidArgument):
            client.subscribe("t", "s", filter="price >")
        assert not goodbyes
        client.subscribe("t", "s").close()
        assert goodbyes
