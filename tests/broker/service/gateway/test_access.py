"""The gateway applies each caller's own permissions, whether or not its broker is the owner."""

import asyncio
import time

import pytest

from broker.access.rules import PRODUCE
from magnetar import AuthenticationToken
from magnetar.admin.acl_values import Acl
from magnetar.errors import TopicNotFound
from tests.broker.access.guarded import KEY, SECRET, access, bearer, until_allowed
from tests.broker.service.gateway.world import TOPIC, pair, refused, waiting_pulls
from tests.support.waiting import eventually

pytestmark = pytest.mark.extended


@pytest.fixture(params=["near", "far"])
def caller(two, request):
    return getattr(two, request.param)


@pytest.fixture
async def two(monkeypatch):
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    root = {"authentication": AuthenticationToken(KEY.sign({"sub": "root"}))}
    async with pair(client_options=root, access=access()) as made:
        await made.create()
        await made.admin.permissions.grant("app", ["produce"], topic=TOPIC)
        await made.admin.permissions.grant(
            "reader", ["consume"], topic=TOPIC, subscription_prefix="s"
        )
        yield made


async def test_a_role_does_not_get_the_rights_of_earlier_callers(two, caller):
    app, reader, nobody = (
        caller.acting_as(one, TOPIC) for one in (bearer("app"), bearer("reader"), "")
    )
    await app.publish(b"job")
    got = await reader.receive()

    await refused(reader.publish(b""), "PERMISSION_DENIED", "grant")
    await refused(app.receive(), "PERMISSION_DENIED")
    await refused(reader.receive(subscription="other"), "PERMISSION_DENIED")
    await refused(nobody.publish(b""), "UNAUTHENTICATED")
    for method in ("Acknowledge", "NegativeAcknowledge", "ExtendLease"):
        await refused(app.settle(got, method), "PERMISSION_DENIED")
        await refused(nobody.settle(got, method), "UNAUTHENTICATED")
    elsewhere = reader.receive(max_deliveries=1, dead_letter_topic="secret")
    await refused(elsewhere, "PERMISSION_DENIED", "secret")

    assert (await two.backlog(), await two.stored()) == (1, [b"job"])
    with pytest.raises(TopicNotFound):
        await two.admin.topics.stats("secret")


async def test_the_owner_sees_the_role_of_each_request(two, caller, monkeypatch):
    await two.admin.permissions.grant("second", ["consume"], topic=TOPIC)
    control, seen = two.near.node.broker.access, []
    check = control.check

    async def record(principal, operation, resource):
        if operation == "topics.consume":
            seen.append((principal.role, principal.is_broker))
        await check(principal, operation, resource)

    monkeypatch.setattr(control, "check", record)
    for role in ("reader", "second", "reader"):
        seen.clear()
        await caller.acting_as(bearer(role), TOPIC).receive(wait_ms=0)
        assert (role, False) in seen
        assert not any(is_broker for _, is_broker in seen)


async def test_a_long_poll_ends_with_its_grant(two, caller):
    poll = asyncio.create_task(caller.acting_as(bearer("reader"), TOPIC).receive(wait_ms=60_000))
    await eventually(lambda: waiting_pulls(two.near))

    await two.admin.permissions.revoke("reader", topic=TOPIC)

    await refused(poll, "PERMISSION_DENIED")


async def test_a_long_poll_ends_with_its_token(two, caller):
    token = KEY.sign({"sub": "reader", "exp": int(time.time()) + 2})

    poll = caller.acting_as(f"Bearer {token}", TOPIC).receive(wait_ms=60_000)

    await refused(poll, "UNAUTHENTICATED", "expired")


async def test_an_acl_to_write_does_not_create_a_topic(two, caller):
    new = "persistent://public/default/new"
    await two.admin.acls.create("public/default", [Acl("User:svc", "write", "topic", "*")])
    await until_allowed(caller.node, "svc", PRODUCE, new)
    await caller.acting_as(bearer("svc"), TOPIC).publish(b"job")

    await refused(caller.acting_as(bearer("svc"), new).publish(b""), "PERMISSION_DENIED", "create")
    with pytest.raises(TopicNotFound):
        await two.admin.topics.stats(new)
