"""Each handler call has its own timeout, context and failure."""

import asyncio
import contextvars
import sys
import threading

import pytest

from magnetar import Client, ConsumerInterceptor, ConsumerType, InitialPosition, Reply, sync
from magnetar.errors import RequestFailed, TopicNotFound
from tests.broker.world import TestClock
from tests.client.handlers.seen import Seen, publish
from tests.client.partitioned import place
from tests.support.waiting import eventually

EARLIEST = InitialPosition.Earliest
TRACE = contextvars.ContextVar("TRACE", default=None)
HOUR_S = 3600


class Tracing(ConsumerInterceptor):
    def __init__(self):
        self.inherited, self.acknowledged = [], []

    def before_receive(self, consumer, message):
        self.inherited.append(TRACE.get())
        TRACE.set(message.data)
        return message

    def on_acknowledge(self, consumer, message, cumulative):
        self.acknowledged.append((message.data, TRACE.get()))


async def backlog(client, topic="t", subscription="s"):
    return (await client.admin.subscriptions.stats(topic, subscription)).backlog_messages


@pytest.mark.parametrize("partitions", [0, 2])
async def test_the_acknowledgement_timeout_starts_with_the_handler(partitions):
    started, timed_out, go_on = Seen(), Seen(), asyncio.Event()

    class Timeouts(ConsumerInterceptor):
        def on_negative_acknowledge(self, consumer, message, reason):
            timed_out.add(message.data)

    async with place() as here, Client(here.broker.url) as client:
        await here.create("t", partitions)
        async with await client.create_producer("t") as producer:
            await producer.send_many([b"slow", b"second", b"third"], partition_key="k")

        @client.on(
            "t",
            "s",
            consumer_type=ConsumerType.KeyShared,
            concurrency=4,
            initial_position=EARLIEST,
            unacked_messages_timeout_ms=20,
            interceptors=[Timeouts()],
        )
        async def handle(message):
            started.add(message.data)
            await go_on.wait()

        await client.start_listeners()
        await timed_out.reached(1)
        seen = list(started), list(timed_out)
        go_on.set()

    assert seen == ([b"slow"], [b"slow"])


@pytest.mark.parametrize("partitions", [0, 2])
async def test_each_call_has_the_context_of_its_own_message(partitions):
    tracing, seen = Tracing(), Seen()
    async with place() as here:
        await here.create("t", partitions)
        await publish(here.client, [f"{key}{number}" for number in range(5) for key in "abcd"])

        @here.client.on(
            "t",
            "s",
            consumer_type=ConsumerType.KeyShared,
            concurrency=8,
            initial_position=EARLIEST,
            interceptors=[tracing],
        )
        async def handle(message):
            await asyncio.sleep(0)
            seen.add((message.data, TRACE.get()))

        await here.client.start_listeners()
        await seen.reached(20)

    assert tracing.inherited == [None] * 20
    assert all(own == found for own, found in [*seen, *tracing.acknowledged])


def test_a_blocking_handler_has_the_context_of_its_message(url):
    seen = []
    with sync.Client(url, interceptors=[Tracing()]) as client:
        client.create_producer("t").send(b"one")

        @client.on("t", "s", initial_position=EARLIEST)
        def handle(message):
            seen.append(TRACE.get())
            client.stop_listeners()

        client.run()

    assert seen == [b"one"]


@pytest.mark.parametrize("asynchronous", [False, True])
@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, StopIteration])
def test_an_exit_in_a_handler_of_a_blocking_client_fails_its_message(url, kind, asynchronous):
    again = threading.Event()

    def handle(message):
        if not message.redelivery_count:
            raise kind
        again.set()

    async def handle_in_loop(message):
        handle(message)

    with sync.Client(url) as client:
        client.create_producer("t").send(b"one")
        client.on("t", "s", initial_position=EARLIEST, negative_ack_redelivery_delay_ms=1)(
            handle_in_loop if asynchronous else handle
        )
        client.start_listeners()

        assert again.wait(30)


def test_an_exit_in_a_callback_leaves_the_sdk_working(url):
    with sync.Client(url) as client, client.create_producer("t") as producer:
        producer.send_async(b"one", lambda *_: sys.exit(3))
        producer.flush()

        assert producer.send(b"two").entry_id == 1


@pytest.mark.parametrize("call", ["stop_listeners", "close"])
@pytest.mark.parametrize("concurrency", [1, 2])
async def test_handlers_can_stop_their_listener_and_are_acknowledged(call, concurrency):
    seen = Seen()
    async with place() as here:
        await publish(here.client, ["a", "b", "c"])
        async with Client(here.broker.url) as client:

            @client.on(
                "t", "s", initial_position=EARLIEST, concurrency=concurrency, stop_timeout_s=HOUR_S
            )
            async def handle(message):
                seen.add(message.data)
                await seen.reached(concurrency)
                await getattr(client, call)()

            await asyncio.wait_for(client.run(), 30)

        assert len(seen) == concurrency
        assert await backlog(here.client) == 3 - concurrency


@pytest.mark.parametrize("call", ["stop_listeners", "close"])
def test_a_blocking_handler_can_stop_its_listener(url, call):
    with sync.Client(url) as watcher:
        watcher.create_producer("t").send(b"last")
        with sync.Client(url) as client:
            client.on("t", "s", initial_position=EARLIEST)(lambda _: getattr(client, call)())
            client.run()

        assert watcher.admin.subscriptions.stats("t", "s").backlog_messages == 0


@pytest.mark.parametrize(
    ("answer", "problem"),
    [(bytes(6 << 20), "MessageTooLarge"), ("text", "not str"), (Reply(b"", {"n": 1}), "Invalid")],
    ids=["large", "text", "property"],
)
async def test_a_reply_that_cannot_be_sent_fails_the_request_after_one_run(answer, problem):
    calls = []
    async with place() as here:

        @here.client.reply("t", "s")
        async def handle(request):
            calls.append(request.data)
            return answer

        await here.client.start_listeners()
        with pytest.raises(RequestFailed, match=f"reply was not sent: .*{problem}"):
            await here.client.request("t", b"x", 30)
        await here.client.stop_listeners()

        assert (calls, await backlog(here.client)) == ([b"x"], 0)


@pytest.mark.parametrize(
    ("passed_s", "skew_s", "handled"),
    [(2 * HOUR_S, 0, [b"first", b"fresh"]), (0, 2 * HOUR_S, [b"first", b"waiting", b"fresh"])],
    ids=["expired", "only the replier's clock is ahead"],
)
async def test_a_prefetched_request_is_not_begun_after_its_timeout(passed_s, skew_s, handled):
    clock, seen, go_on = TestClock(), Seen(), asyncio.Event()
    async with place() as here, Client(here.broker.url, clock=clock) as server:

        @server.reply("t", "s")
        async def handle(request):
            seen.add(request.data)
            await go_on.wait()

        await server.start_listeners()
        async with await here.client.create_producer("t") as producer:
            await producer.send_many([b"first", b"waiting"], time_to_live=HOUR_S)
        await seen.reached(1)
        here.broker.node.clock.wall_offset_ms += passed_s * 1000
        clock.wall_offset_ms += (passed_s + skew_s) * 1000
        go_on.set()
        subscription = (
            await here.broker.node.topic("persistent://public/default/t")
        ).subscription_named("s")
        await eventually(lambda: not subscription.backlog.messages)
        await here.client.request("t", b"fresh", 30)

    assert seen == handled


async def test_requests_work_where_topics_are_not_created_on_first_use():
    async with place() as here:
        await here.client.admin.namespaces.create("public/strict", {"auto_create_topics": False})
        await here.create("public/strict/t")

        @here.client.reply("public/strict/t")
        async def handle(request):
            return b"answer"

        await here.client.start_listeners()

        assert (await here.client.request("public/strict/t", b"x", 30)).data == b"answer"
        with pytest.raises(TopicNotFound):
            await here.client.create_producer("non-persistent://public/strict/replies-other")
