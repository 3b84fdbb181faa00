"""SIGTERM lets `run` finish its handlers, unless the program has its own use for the signal."""

import asyncio
import os
import signal
import threading

import pytest

from magnetar import InitialPosition
from magnetar.handlers.sigterm import sigterm_event
from magnetar.sync import Client
from tests.client.programs import run
from tests.support.waiting import eventually


@pytest.fixture(autouse=True)
def default_handler():
    before = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGTERM, before)


def terminate():
    assert signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL, "this would end the tests"
    os.kill(os.getpid(), signal.SIGTERM)


async def test_a_running_handler_finishes_and_run_returns(client):
    producer, finished = await client.create_producer("t"), []
    await (await producer.send_many([b"1", b"2"]))

    @client.on("t", "s", initial_position=InitialPosition.Earliest)
    async def handle(message):
        terminate()
        terminate()
        await eventually(lambda: client._all_listeners()._bound[0].stopping)
        finished.append(message.data)

    await asyncio.wait_for(client.run(), 30)

    assert finished == [b"1"]
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    assert (await (await client.subscribe("t", "s")).receive(10_000)).data == b"2"


def test_the_blocking_client_stops_in_the_same_way(url):
    with Client(url) as client:
        client.create_producer("t").send(b"1")

        @client.on("t", "s", initial_position=InitialPosition.Earliest)
        async def handle(_message):
            try:
                terminate()
                await eventually(lambda: client._client._all_listeners()._bound[0].stopping)
            except AssertionError, TimeoutError:
                await client._client.stop_listeners()
                raise

        client.run()

        assert client.admin.subscriptions.stats("t", "s").backlog_messages == 0
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


async def test_all_clients_that_run_are_stopped():
    loop = asyncio.get_running_loop()
    with sigterm_event(loop) as first, sigterm_event(loop) as second:
        with sigterm_event(loop):
            pass
        terminate()
        await asyncio.wait_for(asyncio.gather(first.wait(), second.wait()), 30)


@pytest.mark.parametrize("own", [signal.SIG_IGN, lambda *_: None], ids=["ignored", "handled"])
async def test_a_handler_of_the_program_stays(own):
    loop = asyncio.get_running_loop()
    with sigterm_event(loop):
        signal.signal(signal.SIGTERM, own)
    with sigterm_event(loop):
        assert signal.getsignal(signal.SIGTERM) is own
    assert signal.getsignal(signal.SIGTERM) is own


async def test_another_thread_leaves_the_signal_alone():
    loop, seen = asyncio.get_running_loop(), []

    def work():
        with sigterm_event(loop):
            seen.append(signal.getsignal(signal.SIGTERM))

    (thread := threading.Thread(target=work)).start()
    thread.join()

    assert seen == [signal.SIG_DFL]


def test_a_forked_child_can_still_be_terminated():
    assert run(
        """
import asyncio, os, signal
from magnetar.handlers.sigterm import sigterm_event
with sigterm_event(asyncio.new_event_loop()):
    if not os.fork():
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.wait()[1]))
""",
        "",
    ) == ["-15"]


IDLE_PROGRAM = """
import asyncio, signal, threading, time
from magnetar.handlers.sigterm import sigterm_event
from magnetar.sync.loop_thread import THREAD

def terminate():
    time.sleep(0.2)  # so that the main thread is asleep
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

async def main():
    with sigterm_event(asyncio.get_running_loop()) as stop:
        threading.Thread(target=terminate).start()
        await stop.wait()

def main_blocking():
    with sigterm_event(THREAD.loop()) as stop:
        threading.Thread(target=terminate).start()
        THREAD.run(stop.wait())
"""


@pytest.mark.extended
@pytest.mark.parametrize("call", ["asyncio.run(main())", "main_blocking()"])
def test_a_signal_that_does_not_wake_the_main_thread_stops_an_idle_program(call):
    """A signal has the same effect if it arrives just before the main thread begins to wait."""
    assert run(f"{IDLE_PROGRAM}{call}\nprint('stopped')", "", limit_s=30) == ["stopped"]
