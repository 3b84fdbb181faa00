"""A forwarder that publishes to a test's broker."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from broker.topic.forwarding.sdk_forwarder import ForwarderLimits, SdkForwarder
from magnetar.runtime.network import Address
from tests.broker.served import Served
from tests.broker.world import TestClock


@asynccontextmanager
async def forwarder_of(
    broker: Served, limits: ForwarderLimits | None = None
) -> AsyncIterator[SdkForwarder]:
    made = SdkForwarder(Address.parse(broker.address), TestClock(), random.Random(1), limits)
    try:
        yield made
    finally:
        await made.close()
