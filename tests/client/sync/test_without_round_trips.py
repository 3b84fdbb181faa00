"""`receive`, `acknowledge_async` and `send_async` mostly do not wait for the SDK's thread."""

import contextvars
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from magnetar import ConsumerInterceptor, ConsumerType, InitialPosition
from magnetar.errors import (
    AlreadyClosed,
    InvalidArgument,
    MessageTooLarge,
    OperationTimeout,
    TopicTerminated,
    Unauthorized,
)
from magnetar.sync import THREAD, Client
from magnetar.sync.producer import _log_unreported
from tests.support.waiting import eventually_blocking

pytestmark = pytest.mark.extended

WAIT_MS = 30_000
EARLIEST = InitialPosition.Earliest
each_kind = pytest.mark.parametrize("partitions", [0, 3])


@pytest.fixture
def client(url):
    with Client(url) as client:
        yield client


@pytest.fixture
def round_trips(monkeypatch):
    calls, run = [], THREAD.run
    monkeypatch.setattr(THREAD, "run", lambda work: calls.append(None) or run(work))
    return calls


@pytest.fixture
def frequent_thread_switches():
    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    yield
    sys.setswitchinterval(interval_s)


def fill(client, count, partitions=0):
    client.admin.topics.create("t", partitions=partitions)
    client.admin.subscriptions.create("t", "keeps")
    with client.create_producer("t") as producer:
        producer.send_many([b"%d" % number for number in range(count)])


def number_of(message):
    return int(message.data)


def receive_until_offered(consumer):
    """Return the messages received until the next ones can be taken without a round trip."""
    received = [consumer.receive(WAIT_MS)]
    while len(consumer._offered) < 2:
        received.append(consumer.receive(WAIT_MS))
    return received


@contextmanager
def loop_blocked():
    blocked, released = threading.Event(), threading.Event()
    THREAD.loop().call_soon_threadsafe(lambda: (blocked.set(), released.wait(WAIT_MS / 1000)))
    assert blocked.wait(WAIT_MS / 1000)
    try:
        yield
    finally:
        released.set()


@each_kind
def test_a_loop_makes_few_round_trips_and_close_flushes_it(client, round_trips, partitions):
    fill(client, 5_000, partitions)
    with client.subscribe("t", "s", initial_position=EARLIEST, ack_grouping_time_ms=3_600_000) as c:
        round_trips.clear()
        numbers = []
        for _ in range(5_000):
            numbers.append(number_of(message := c.receive(WAIT_MS)))
            c.acknowledge_async(message)
        assert len(round_trips) < 500

    assert (sorted(numbers) if partitions else numbers) == list(range(5_000))
    assert client.admin.subscriptions.stats("t", "s").backlog_messages == 0


@each_kind
def test_offered_messages_count_as_prefetched_on_close(client, partitions):
    fill(client, 300, partitions)
    options = {"initial_position": EARLIEST, "consumer_type": ConsumerType.Shared}
    with client.subscribe("t", "s", negative_ack_redelivery_delay_ms=0, **options) as consumer:
        failed = {*map(number_of, receive_until_offered(consumer)), number_of(consumer.receive())}

    with client.subscribe("t", "s", **options) as consumer:
        again = [consumer.receive(WAIT_MS) for _ in range(300)]

    assert {number_of(one): one.redelivery_count for one in again} == {
        number: int(number in failed) for number in range(300)
    }


@each_kind
@pytest.mark.parametrize("call", ["seek", "seek by another client", "clear_backlog"])
def test_a_change_of_position_withdraws_offered_messages(client, partitions, call):
    fill(client, 300, partitions)
    with client.subscribe("t", "s", initial_position=EARLIEST) as consumer:
        receive_until_offered(consumer)
        if call == "seek":
            consumer.seek(InitialPosition.Latest)
        elif call == "clear_backlog":
            client.admin.subscriptions.clear_backlog("t", "s")
        else:
            client.admin.subscriptions.seek("t", "s", InitialPosition.Latest)
        consumer.last_message_ids()  # its replies follow the broker's notices
        client.create_producer("t").send(b"new")

        assert consumer.receive(WAIT_MS).data == b"new"


@each_kind
def test_other_ways_to_receive_continue_after_the_last_taken_message(client, partitions):
    fill(client, 2_000, partitions)
    with client.subscribe("t", "s", initial_position=EARLIEST) as consumer:
        found = []
        while len(found) < 1_800:
            found += [consumer.receive(WAIT_MS) for _ in range(7)]
            found += consumer.receive_many(5, WAIT_MS)
        while len(found) < 2_000:
            found += consumer.batch_receive()

    numbers = [*map(number_of, found)]
    assert (sorted(numbers) if partitions else numbers) == list(range(2_000))


@each_kind
def test_a_reconnect_neither_repeats_nor_skips_offered_messages(client, partitions):
    fill(client, 600, partitions)
    with client.subscribe("t", "s", initial_position=EARLIEST) as consumer:
        found = [*receive_until_offered(consumer), consumer.receive()]
        THREAD.loop().call_soon_threadsafe(
            lambda: [
                task.cancel() for task in client._client._connections.streams._multiplexed.tasks
            ]
        )
        consumer.last_message_ids()
        found += [consumer.receive(WAIT_MS) for _ in range(600 - len(found))]
        with pytest.raises(OperationTimeout):
            consumer.receive(50)

    assert sorted(map(number_of, found)) == list(range(600))


def test_a_failed_key_holds_back_its_offered_messages(client):
    with (
        client.subscribe("t", "s", hold_failed_keys=True, redelivery_backoff=[3_600]) as consumer,
        client.create_producer("t") as producer,
    ):
        producer.send_many([b"held"] * 100, partition_key="a").result()
        consumer.negative_acknowledge(receive_until_offered(consumer)[-1])
        producer.send(b"other", partition_key="b")

        assert consumer.receive(WAIT_MS).data == b"other"


def test_messages_that_may_have_crashed_a_worker_are_not_offered(client):
    fill(client, 100)
    with client.subscribe("t", "s", initial_position=EARLIEST) as consumer:
        receive_until_offered(consumer)
        consumer.pause()
        guard = consumer._consumer.poison_guard
        guard.needed = True

        assert consumer._consumer.peek(10) == []
        guard.needed = False
        assert len(consumer._consumer.peek(10)) == 10


@pytest.mark.parametrize("option", ["interceptors", "unacked_messages_timeout_ms"])
def test_work_for_each_message_begins_only_when_it_is_received(client, option):
    fill(client, 100)
    value = [ConsumerInterceptor()] if option == "interceptors" else 3_600_000
    with client.subscribe("t", "s", initial_position=EARLIEST, **{option: value}) as consumer:
        for _ in range(20):
            consumer.receive(WAIT_MS)
            assert not consumer._offered


@each_kind
def test_threads_that_share_a_consumer_get_each_message_once(
    client, partitions, frequent_thread_switches
):
    client.admin.topics.create("t", partitions=partitions)
    with client.subscribe("t", "s") as consumer, client.create_producer("t") as producer:

        def receive(_):
            numbers = []
            for _ in range(1_000):
                numbers.append(number_of(message := consumer.receive(WAIT_MS)))
                consumer.acknowledge_async(message)
            return numbers

        with ThreadPoolExecutor(3) as pool:
            shares = pool.map(receive, range(3))
            for number in range(3_000):
                producer.send_async(b"%d" % number)
            numbers = [number for share in shares for number in share]

    assert sorted(numbers) == list(range(3_000))
    assert client.admin.subscriptions.stats("t", "s").backlog_messages == 0


@each_kind
def test_threads_that_ask_together_share_one_offer(client, round_trips, partitions):
    fill(client, 300, partitions)
    with client.subscribe("t", "s", initial_position=EARLIEST) as consumer:
        receive_until_offered(consumer)
        eventually_blocking(
            lambda: client.admin.subscriptions.stats("t", "s").unacknowledged_messages, 300
        )
        consumer._consumer._offer.max_messages = 256
        consumer.resume()  # this withdraws the offer
        round_trips.clear()
        with ThreadPoolExecutor(8) as pool:
            with loop_blocked():
                received = [pool.submit(consumer.receive, WAIT_MS) for _ in range(8)]
                eventually_blocking(lambda: len(round_trips), 8)
            assert len({number_of(one.result()) for one in received}) == 8
        assert len(consumer._offered) > 16


def test_each_waiting_thread_has_its_own_timeout_and_close_ends_the_others(client):
    with client.subscribe("t", "s") as consumer, ThreadPoolExecutor(4) as pool:
        waiting = [pool.submit(consumer.receive) for _ in range(4)]
        eventually_blocking(lambda: consumer._running_calls, 4)
        with pytest.raises(OperationTimeout):
            consumer.receive(10)
        consumer.close()
        assert all(isinstance(one.exception(WAIT_MS / 1000), AlreadyClosed) for one in waiting)


@each_kind
def test_acknowledge_async_raises_what_acknowledge_raises(client, partitions):
    fill(client, 5, partitions)
    consumer = client.subscribe("t", "s", initial_position=EARLIEST)
    first, second = consumer.receive(WAIT_MS), consumer.receive(WAIT_MS)
    with pytest.raises(InvalidArgument, match="settle it with the consumer that received it"):
        client.subscribe("other", "s").acknowledge_async(first)
    consumer.acknowledge_async(first.message_id)
    consumer.close()

    with pytest.raises(AlreadyClosed):
        consumer.acknowledge_async(second)
    assert client.admin.subscriptions.stats("t", "s").backlog_messages == 4


def test_a_send_callback_may_acknowledge(client):
    fill(client, 50)
    with client.subscribe("t", "keeps") as consumer, client.create_producer("copy") as producer:
        for _ in range(50):
            message = consumer.receive(WAIT_MS)
            producer.send_async(message.data, lambda *_, m=message: consumer.acknowledge_async(m))

    assert client.admin.subscriptions.stats("t", "keeps").backlog_messages == 0


@each_kind
def test_send_async_makes_few_round_trips_and_keeps_the_order(client, round_trips, partitions):
    client.admin.topics.create("t", partitions=partitions)
    with client.subscribe("t", "s") as consumer:
        with client.create_producer("t") as producer:
            round_trips.clear()
            properties = {}
            for number in range(2_000):
                properties["number"] = str(number)
                if number % 500 == 499:
                    producer.send(b"", properties, "key")
                else:
                    producer.send_async(b"", properties=properties, partition_key="key")
            assert len(round_trips) < 20
        found = [int(consumer.receive(WAIT_MS).properties["number"]) for _ in range(2_000)]

    assert found == list(range(2_000))


@each_kind
def test_threads_wait_for_queue_space(client, partitions, frequent_thread_switches):
    client.admin.topics.create("t", partitions=partitions)
    with client.create_producer("t", max_pending_bytes=5_000) as producer:

        def send(number):
            for _ in range(200):
                if number:
                    producer.send_async(bytes(300))
                else:
                    producer.send_many([bytes(300)])

        with ThreadPoolExecutor(3) as pool:
            list(pool.map(send, range(3)))
        producer.flush()

        assert (producer.acknowledged_messages, producer.pending_bytes) == (600, 0)


@each_kind
def test_send_async_raises_for_invalid_messages(client, partitions):
    client.admin.topics.create("t", partitions=partitions)
    with client.create_producer("t") as producer:
        producer.send_async(b"first")
        for content, options in [("text", {}), (b"", {"tag": "a b"}), (b"", {"partition_key": 1})]:
            with pytest.raises(InvalidArgument):
                producer.send_async(content, **options)
        with pytest.raises(MessageTooLarge):
            producer.send_async(bytes(producer.max_message_size_bytes + 1))

    with pytest.raises(AlreadyClosed):
        producer.send_async(b"late")
    assert producer.acknowledged_messages == 1


@each_kind
@pytest.mark.parametrize("call", ["flush", "close", "client.close", "callback"])
def test_a_message_that_the_producer_ends_before_queuing_is_reported(client, partitions, call):
    client.admin.topics.create("t", partitions=partitions)
    producer, errors = client.create_producer("t"), []
    producer.send_async(b"first")
    producer.flush()
    links = getattr(producer._producer, "_producers", [producer._producer])
    callback = (lambda error, _: errors.append(error)) if call == "callback" else None

    with loop_blocked():
        for link in links:
            THREAD.post(link._finish, TopicTerminated("ended"))
        producer.send_async(b"lost", callback)
        assert producer.pending_bytes > 0

    if callback:
        producer.flush()
        assert [type(one) for one in errors] == [TopicTerminated]
    else:
        with pytest.raises(TopicTerminated):
            {"flush": producer.flush, "close": producer.close}.get(call, client.close)()


def test_a_refusal_without_a_callback_is_raised_by_flush(client):
    producer = client.create_producer("t")
    producer.send_async(b"first")
    producer.flush()
    client.admin.topics.terminate("t")

    with pytest.raises(TopicTerminated):
        producer.send_async(b"refused")
        producer.flush()


def test_callbacks_have_their_senders_context_and_their_errors_are_logged(client, caplog):
    variable, seen = contextvars.ContextVar("number"), []
    with client.create_producer("t") as producer:
        for number in range(5):
            variable.set(number)
            producer.send_async(b"", lambda *_: (seen.append(variable.get()), pytest.fail("bad")))

    assert seen == list(range(5))
    assert caplog.text.count("a callback of send_async failed") == 5


def test_empty_properties_may_be_filled_after_the_call(client):
    with client.subscribe("t", "s") as consumer, client.create_producer("t") as producer:
        producer.send_async(b"first")
        with loop_blocked():
            producer.send_async(b"second", properties=(properties := {}))
            properties["later"] = "1"

        assert [consumer.receive(WAIT_MS).properties for _ in range(2)] == [{}, {}]


def test_a_post_after_an_interrupted_one_wakes_the_loop(client, monkeypatch):
    def interrupt():
        raise KeyboardInterrupt

    done = threading.Event()
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(THREAD, "_wake", interrupt)
        THREAD.post(id, None)

    THREAD.post(threading.Event.set, done)

    assert done.wait(WAIT_MS / 1000)


@pytest.mark.parametrize("ends_first", [False, True])
def test_close_raises_if_acknowledgements_were_not_stored(client, ends_first):
    fill(client, 1)
    consumer = client.subscribe("t", "keeps")
    message = consumer.receive(WAIT_MS)
    steps = [
        lambda: consumer.acknowledge_async(message),
        lambda: THREAD.post(consumer._consumer._finish, Unauthorized("revoked")),
    ]

    with loop_blocked():
        for step in reversed(steps) if ends_first else steps:
            step()

    with pytest.raises(Unauthorized):
        consumer.close()
    consumer.close()


def test_a_failure_that_nothing_has_raised_is_logged_at_exit(client, caplog):
    producer = client.create_producer("t")
    producer.send_async(b"first")
    producer.flush()
    with loop_blocked():
        THREAD.post(producer._producer._finish, TopicTerminated("ended"))
        producer.send_async(b"lost")
    client.partitions_of("t")

    _log_unreported()

    assert "t: messages have failed" in caplog.text
    with pytest.raises(TopicTerminated):
        producer.close()
