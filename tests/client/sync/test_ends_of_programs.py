"""Blocking programs that end, or are interrupted, with clients open."""

import pytest

from tests.client.programs import run

OPEN = """
import magnetar.sync, os, signal, threading, time
client = magnetar.sync.Client()
producer = client.create_producer("t")
consumer = client.subscribe("t", "s")
producer.send(b"x")
"""
DAEMONS = """
def send():
    while True:
        producer.send(b"x")

def receive():
    while True:
        consumer.acknowledge(consumer.receive())

for work in (send, send, receive):
    threading.Thread(target=work, daemon=True).start()
time.sleep(0.2)
"""
CLOSED_LAST = """
class Service:
    def __del__(self):
        self.client.close()  # when the interpreter is taken down
        print("closed", flush=True)

service = Service()
service.client = client
"""
INTERRUPTED = """
assert consumer.receive(5000).data == b"x"
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)).start()
try:
    consumer.receive()
except KeyboardInterrupt:
    producer.send(b"y")
    assert consumer.receive(5000).data == b"y"
    client.close()
    print("closed", flush=True)
"""


@pytest.mark.extended
@pytest.mark.parametrize(
    ("rest", "says"),
    [("", []), (DAEMONS, []), (CLOSED_LAST, ["closed"]), (INTERRUPTED, ["closed"])],
    ids=["open", "daemon threads", "closed last", "interrupted"],
)
def test_it_ends(url: str, rest: str, says: list[str]) -> None:
    assert run(OPEN + rest, url) == says
