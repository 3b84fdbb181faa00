"""A seek to a message id includes or excludes that message."""

from magnetar import ConsumerType, InitialPosition
from magnetar.sync import Client


def test_consumers_and_readers_take_the_same_option(url: str) -> None:
    with Client(url) as client, client.create_producer("t") as producer:
        batch = producer.send_many([b"0", b"1", b"2", b"3"]).result()
        last = producer.send(b"4")
        consumer = client.subscribe(
            "t", "s", consumer_type=ConsumerType.Shared, initial_position=InitialPosition.Earliest
        )
        for one, receive in (
            (consumer, consumer.receive),
            (reader := client.create_reader("t"), reader.read_next),
        ):
            for place, inclusive, first in (
                (batch[1], True, b"1"),
                (batch[1], False, b"2"),
                (batch[3], False, b"4"),
            ):
                one.seek(place, start_message_id_inclusive=inclusive)
                assert receive(5000).data == first
            one.seek(batch[1])
            assert receive(5000).data == b"1"  # as ever
        reader.seek(last, start_message_id_inclusive=False)
        assert not reader.has_message_available()

        consumer.seek(last, start_message_id_inclusive=False)
        assert client.admin.subscriptions.stats("t", "s").backlog_messages == 0


def test_in_one_partition_of_several(url: str) -> None:
    with Client(url) as client:
        client.admin.topics.create("many", partitions=2)
        with client.create_producer("many") as producer:
            first, _ = (producer.send(content, partition_key="k") for content in (b"0", b"1"))
        consumer = client.subscribe("many", "s", initial_position=InitialPosition.Earliest)
        for one, receive in (
            (consumer, consumer.receive),
            (reader := client.create_reader("many"), reader.read_next),
        ):
            assert [receive(5000).data for _ in range(2)] == [b"0", b"1"]
            one.seek(first, start_message_id_inclusive=False)
            assert receive(5000).data == b"1"
