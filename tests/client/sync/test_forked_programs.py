"""Programs that fork: multiprocessing, gunicorn --preload, Celery."""

import pytest

from magnetar.sync import Client
from tests.client.programs import run

FORK = """
import asyncio, gc, multiprocessing, os, sys, threading
from concurrent.futures import ProcessPoolExecutor
import magnetar, magnetar.sync
from magnetar.errors import WrongEventLoop

context = multiprocessing.get_context("fork")

def publish(who):
    with magnetar.sync.Client() as client:
        with client.create_producer("jobs") as producer:
            producer.send(who.encode())

def in_child(work, *given):
    child = context.Process(target=work, args=given)
    child.start()
    child.join(60)
    child.kill()
    assert child.exitcode == 0, f"{work.__name__}: {child.exitcode}"
"""
CLOSED_BEFORE = """
in_child(publish, "before any client")
publish("parent")
in_child(publish, "after a client that is closed")
with ProcessPoolExecutor(2, mp_context=context) as pool:
    list(pool.map(publish, ["pool 1", "pool 2"]))
"""
WHILE_OPEN = """
def child():
    publish("child")
    in_child(publish, "grandchild")

with magnetar.sync.Client() as client, client.create_producer("jobs") as producer:
    stop = threading.Event()

    def busy():
        while not stop.is_set():
            producer.send_many([b"parent"] * 10)

    thread = threading.Thread(target=busy)
    thread.start()
    for _ in range(5):
        in_child(child)
    stop.set()
    thread.join()
    producer.flush()
"""
DAEMONS = """
if not hasattr(os, "memfd_create"):  # some builds of Python lack it
    import ctypes
    os.memfd_create = lambda name: ctypes.CDLL(None).memfd_create(name.encode(), 1)
for generation in range(4):
    client = magnetar.sync.Client()
    client.create_producer("jobs").send(b"%d" % generation)
    with open("/proc/self/maps") as maps:
        copies = {line.split()[4] for line in maps if "memfd:grpc" in line}
    assert len(copies) == generation, copies
    if generation == 3:
        os._exit(0)
    if child := os.fork():
        os._exit(os.waitpid(child, 0)[1] != 0)
    os.closerange(3, 1024)
"""
INHERITED = """
def refused(call, *given):
    try:
        call(*given)
    except WrongEventLoop as error:
        assert "fork" in str(error), error
    else:
        raise AssertionError(f"{call} works")

def child():
    global client, producer, consumer, reader, puller, tickets
    refused(producer.send, b"x")
    refused(producer.send_many, [b"x"])
    refused(producer.flush)
    refused(tickets.result)
    refused(next(iter(tickets)).result)
    refused(consumer.receive)
    refused(consumer.acknowledge, message)
    refused(consumer.seek, 1)
    refused(reader.read_next)
    refused(reader.has_message_available)
    refused(puller.pull)
    refused(client.create_producer, "jobs")
    refused(client.admin.topics.list, "public/default")
    for one in (producer, consumer, reader, puller, client):
        one.close()
    client = producer = consumer = reader = puller = tickets = None
    gc.collect()
    publish("child")

# No timeout ends within the test, so a call that waits for the parent's event loop hangs.
with magnetar.sync.Client(operation_timeout_seconds=3600) as client:
    producer = client.create_producer("jobs", send_timeout_millis=3_600_000)
    tickets = producer.send_many([b"parent", b"parent"])
    consumer = client.subscribe("jobs", "s", initial_position=magnetar.InitialPosition.Earliest)
    message = consumer.receive(5000)
    reader, puller = client.create_reader("jobs"), client.create_puller("jobs", "p")
    in_child(child)
    producer.send(b"parent")
    consumer.acknowledge(message)
    assert consumer.receive(5000).data == b"parent"
    assert reader.read_next(5000).data == b"parent"
"""
PRELOADED = """
client = magnetar.sync.Client()  # as a module does that gunicorn loads before it forks

def child():
    with client.create_producer("jobs") as producer:
        producer.send(b"child")
    client.close()

in_child(child)
in_child(child)
"""
ASYNCHRONOUS = """
def child(client, producer):
    async def use():
        for call in (producer.flush(), client.create_producer("jobs"), producer.send_many([b"x"])):
            try:
                await call
            except WrongEventLoop as error:
                assert "fork" in str(error)
            else:
                raise AssertionError(call)
        await producer.close()
        async with magnetar.Client() as own, await own.create_producer("jobs") as one:
            await one.send(b"child")

    asyncio.run(use())

async def main():
    async with magnetar.Client() as client, await client.create_producer("jobs") as producer:
        await producer.send(b"parent")
        in_child(child, client, producer)
        await producer.send(b"parent")

asyncio.run(main())
"""
EARLIER_HANDLER = """
import gc, os
collections = []
os.register_at_fork(after_in_child=lambda: [[] for _ in range(50_000)])
from magnetar.concurrency.after_fork import use_grpc

def note(phase, info):
    if os.getpid() != parent and gc.get_freeze_count() <= frozen:
        collections.append(phase)

use_grpc(note)
parent, frozen = os.getpid(), gc.get_freeze_count()
gc.callbacks.append(note)
for is_enabled in (True, False):
    if not os.fork():
        os._exit(bool(collections) or gc.isenabled() != is_enabled)
    assert os.wait()[1] == 0 and gc.isenabled() == is_enabled
    gc.disable()
"""
THREADS = """
def count_threads():
    return len(os.listdir("/proc/self/task"))

def idle():
    assert count_threads() == 1, "gRPC's fork handlers have started threads"

def child():
    with magnetar.sync.Client() as client, client.create_producer("jobs"):
        for _ in range(5):
            in_child(idle)

assert count_threads() == 1 and "GRPC_ENABLE_FORK_SUPPORT" not in os.environ
child()
in_child(child)
"""


def test_no_fork_handler_collects_the_parents_garbage() -> None:
    """Freeing a closed channel in the child would wait forever for gRPC's threads."""
    run(EARLIER_HANDLER, "")


@pytest.mark.extended
def test_the_fork_handlers_of_grpc_do_not_run(url: str, monkeypatch) -> None:
    """They crash only some children, but they start threads in all."""
    monkeypatch.delenv("GRPC_ENABLE_FORK_SUPPORT", raising=False)

    run(FORK + THREADS, url)


def _published(url: str) -> set[str]:
    with Client(url) as client, client.create_reader("jobs") as reader:
        found = set()
        while reader.has_message_available():
            found |= {message.data.decode() for message in reader.read_many(timeout_millis=5000)}
        return found


@pytest.mark.extended
def test_a_child_publishes_whose_parent_has_closed_its_clients(url: str) -> None:
    run(FORK + CLOSED_BEFORE, url)

    assert _published(url) == {
        "before any client",
        "parent",
        "after a client that is closed",
        "pool 1",
        "pool 2",
    }


@pytest.mark.extended
def test_children_publish_while_their_parent_does(url: str) -> None:
    run(FORK + WHILE_OPEN, url)

    assert _published(url) == {"parent", "child", "grandchild"}


@pytest.mark.extended
def test_each_generation_may_close_its_inherited_descriptors(url: str) -> None:
    run(FORK + DAEMONS, url)

    assert _published(url) == {"0", "1", "2", "3"}


@pytest.mark.extended
@pytest.mark.parametrize(
    "program", [INHERITED, PRELOADED, ASYNCHRONOUS], ids=["blocking", "unused", "asynchronous"]
)
def test_what_a_child_inherits(url: str, program: str) -> None:
    """An inherited object raises instead of blocking, and closing it does not affect the parent."""
    run(FORK + program, url)

    assert _published(url) >= {"child"}
