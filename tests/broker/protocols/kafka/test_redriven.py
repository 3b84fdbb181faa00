"""Kafka's consumers do not get a message that was redriven for another subscription."""

import pytest

from tests.broker.protocols.kafka.sharing import EARLIEST, configure, take
from tests.broker.redriving import fail
from tests.sim.kafka import wire
from tests.sim.kafka.share_member import ShareMember
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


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


@pytest.mark.parametrize("is_unloaded", [False, True])
async def test_it_is_no_lag_of_a_group(raw, sdk, is_unloaded):
    offsets = {f"g{number:03}": number % 2 for number in range(40)}
    for group, offset in offsets.items():
        assert not await raw.commit(group, "t", offset)
    if is_unloaded:
        await sdk.admin.topics.unload("t")

    async def lags() -> dict[str, int | None]:
        return {one.name: one.lag for one in (await sdk.admin.groups.list()).groups}

    await eventually(lags, {group: 2 - offset for group, offset in offsets.items()})
    assert (await sdk.admin.groups.get("g001")).lag == 1
