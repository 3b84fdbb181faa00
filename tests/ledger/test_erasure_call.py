"""Only a bookie's explicit confirmation counts as an erasure (R28)."""

import asyncio
from random import Random

import pytest

from ledger.erasure_call import (
    ERASE_FRAME,
    EraseReply,
    Stage,
    decode_erase_reply,
    encode_erase_reply,
)
from ledger.framed_client import FramedBookieClient
from magnetar.errors import ConnectionFailed, InvalidFrame
from magnetar.ids import BookieId
from serverlib.runtime.tcp import TcpNetwork
from tests.support.cluster import InProcessCluster
from tests.support.waiting import eventually

BOOKIE = BookieId("k1")
FAILED = bytes.fromhex("1a 0000000000000000 03 00000002 0000000000000100 6e6f")


def test_the_frames_keep_their_format() -> None:
    reply = EraseReply(Stage.FAILED, 2, 256, "no")

    assert ERASE_FRAME.hex() == "190000000000000000"
    assert (encode_erase_reply(reply), decode_erase_reply(FAILED)) == (FAILED, reply)


@pytest.mark.parametrize(
    "frame", [FAILED[:20], b"\x18" + FAILED[1:], FAILED[:9] + b"\0" + FAILED[10:]]
)
def test_a_malformed_reply_is_refused(frame: bytes) -> None:
    with pytest.raises(InvalidFrame):
        decode_erase_reply(frame)


@pytest.mark.parametrize("event", ["ends", "stops", "falls silent"])
async def test_a_long_erasure_is_awaited_only_while_the_bookie_reports(monkeypatch, event) -> None:
    is_silent = event == "falls silent"
    monkeypatch.setattr("bookie.server.HEARTBEAT_S", 60 if is_silent else 0.01)
    monkeypatch.setattr("ledger.erasure_call.SILENCE_S", 0.2 if is_silent else 30)
    async with InProcessCluster() as cluster:
        node = cluster.bookies[BOOKIE]
        client = FramedBookieClient(
            TcpNetwork(), lambda _: node.address, node.keys, cluster.clock, Random(1)
        )
        async with node.garbage._lock:
            erasure = asyncio.create_task(client.erase(BOOKIE))
            await eventually(lambda: erasure.done() if is_silent else node.garbage._requests)
            if event == "stops":
                await cluster.stop(BOOKIE)

        if event == "ends":
            assert (await erasure).stage is Stage.ERASED
        else:
            with pytest.raises(ConnectionFailed, match="not respond" if is_silent else "was lost"):
                await erasure
