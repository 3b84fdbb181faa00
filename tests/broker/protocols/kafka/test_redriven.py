"""Kafka's consumers do not get a message that was redriven for another subscription."""

from __future__ import annotations

import pytest

from tests.broker.protocols.kafka.sharing import EARLIEST, configure, take
from tests.broker.redriving import fail
from tests.sim.kafka import wire
from tests.sim.kafka.share_member import ShareMember


@pytest.fixture(autouse=True)
async def redriven(raw, sdk):
    await raw.produce("t", wire.batch(b"a"))
    await fail(sdk, "t", "billing", 1)
    assert (await sdk.redrive("t-billing-dead")).moved == 1
    await raw.produce("t", wire.batch(b"next"))


async def test_a_fetch_passes_its_offset(raw):
    assert wire.values_in((await raw.fetch("t")).records) == {0: b"a", 2: b"next"}


async def test_a_share_group_passes_it(raw):
    assert not await configure(raw, EARLIEST)
    member = ShareMember(raw.call, "m")
    assert not (await member.heartbeat("t")).error

    assert sorted(await take(member, 2)) == [0, 2]
