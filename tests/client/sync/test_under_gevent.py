"""Programs in which gevent has replaced threads, sockets and locks."""

import pytest

from tests.client.programs import run

pytest.importorskip("gevent", reason="needs gevent")

PATCHED = """
from gevent import monkey
monkey.patch_all({how})
import gevent, magnetar.sync
"""
GREENLETS = """
turns = 0

def others():
    global turns
    while True:
        turns += 1
        gevent.sleep(0.001)

gevent.spawn(others)
with magnetar.sync.Client(operation_timeout_seconds=10) as client:
    with client.create_producer("t") as producer, client.subscribe("t", "s") as consumer:
        before = turns
        try:
            with gevent.Timeout(0.2):
                consumer.receive()
        except gevent.Timeout:
            assert turns > before + 10, "the others stood still"
        receiving = gevent.spawn(consumer.receive, 10_000)
        sending = [gevent.spawn(producer.send, b"x") for _ in range(20)]
        gevent.joinall(sending)
        print(receiving.get().data.decode(), len({str(one.value) for one in sending}))
"""
WITHOUT_UVLOOP = """
import sys
sys.modules["uvloop"] = None
try:
    magnetar.sync.Client()
except magnetar.errors.NotSupported as error:
    print("uvloop" in str(error))
"""


@pytest.mark.parametrize("how", ["", "thread=False"])
@pytest.mark.extended
def test_greenlets_send_and_receive_beside_each_other(url: str, how: str) -> None:
    assert run(PATCHED.format(how=how) + GREENLETS, url) == ["x 20"]


@pytest.mark.extended
def test_what_is_missing_is_said_at_once(url: str) -> None:
    assert run(PATCHED.format(how="") + WITHOUT_UVLOOP, url) == ["True"]
