"""A broker with a Pulsar port, credentials for it, and its refusals."""

import time
from contextlib import asynccontextmanager

import pytest

from broker.protocols.pulsar.errors import PulsarCode
from magnetar import Client
from tests.broker.access.guarded import KEY
from tests.broker.protocols.pulsar.raw import Refused
from tests.support.cluster import InProcessCluster

TOPIC = "persistent://public/default/t"


@asynccontextmanager
async def broker(**settings):
    async with (
        InProcessCluster() as made,
        made.broker("b1", **{"pulsar_port": 0, **settings}) as node,
        Client(f"magnetar://{node.address}") as sdk,
    ):
        yield node, sdk


async def refusal(work) -> PulsarCode:
    with pytest.raises(Refused) as caught:
        await work
    return PulsarCode(caught.value.code)


def token(role: str, valid_s: float | None = None) -> dict:
    claims = {"sub": role} | ({} if valid_s is None else {"exp": time.time() + valid_s})
    return {"auth_method": "token", "auth_data": KEY.sign(claims).encode()}
