"""RabbitMQ's permissions beside grants and ACLs, on other ports, and at a peer cluster."""

import aiohttp
import pytest

from broker.access.rules import Resource
from broker.api.requests import Principal
from magnetar import ConsumerType
from magnetar.admin.acl_values import Acl, PatternPermission
from magnetar.errors import InvalidArgument, Unauthorized
from magnetar.runtime.clock import SystemClock
from metadata.embedded.store import EmbeddedStore
from tenants.administration import TenantAdministration
from tenants.pattern_permissions import MAX_PERMISSIONS, PatternAdministration, matches, merged
from tenants.shared_settings import SharedSettings
from tests.broker.access.guarded import QUICK, access, bearer, client, prepare
from tests.broker.protocols.amqp.logins import as_role
from tests.broker.protocols.amqp.raw import Closed
from tests.support.waiting import eventually

SALES = "shop/sales"
CLERK = PatternPermission("clerk", "^bills", "^amq.default$", "^bills")


@pytest.mark.parametrize(
    ("pattern", "matched"),
    [
        ("", []),
        ("a", ["amq.topic", "a.b", "ba"]),
        ("^a", ["amq.topic", "a.b"]),
        (r"^(?!amq\.).*", ["a.b", "ba"]),
        (r"^(?!(amq|b)|x)a\.", ["a.b"]),
        ("^(?!a)x|b", []),
        ("(", []),
    ],
)
def test_a_pattern_matches_anywhere_in_a_name(pattern, matched):
    assert [one for one in ("amq.topic", "a.b", "ba") if matches(pattern, one)] == matched


def test_a_namespace_has_a_limited_number_of_permissions():
    full = merged((), (PatternPermission(str(one)) for one in range(MAX_PERMISSIONS)))
    assert len(merged(full, [PatternPermission("0", ".*")])) == MAX_PERMISSIONS
    with pytest.raises(InvalidArgument, match="2,001"):
        merged(full, [CLERK])


async def test_patterns_hold_on_every_port_until_they_are_denied_or_removed(made):
    async with made.broker("b1", access=access(limits=QUICK), amqp_port=0) as node:
        await prepare(node)
        async with client(node, "boss") as boss, client(node, "clerk") as clerk:
            permissions, caller = boss.admin.permissions, Principal("peer", "clerk")
            with pytest.raises(Unauthorized):
                await clerk.admin.permissions.set_patterns(SALES, CLERK)
            with pytest.raises(InvalidArgument, match="read pattern"):
                await permissions.set_patterns(SALES, PatternPermission("clerk", read="(a)\\1"))
            await permissions.set_patterns(SALES, CLERK)
            assert await permissions.list_patterns(SALES) == (CLERK,)
            await boss.admin.topics.create(f"{SALES}/bills-log")
            await boss.admin.queues.create("wages", namespace=SALES)
            whole = Resource.named(namespace=SALES)
            await eventually(lambda: node.broker.access.allows(caller, "exchanges.list", whole))

            await clerk.admin.queues.create("bills due", namespace=SALES)
            bills = (await clerk.admin.queues.get("bills due", namespace=SALES)).queue.topic
            for topic in (bills, f"{SALES}/wages"):
                async with clerk.create_producer(topic) as producer:
                    await producer.send(b"a")
            shared = {"consumer_type": ConsumerType.Shared}
            async with clerk.subscribe(bills, "queue", **shared) as consumer:
                assert (await consumer.receive()).data == b"a"
            for refused, reason in [
                (lambda: clerk.subscribe(f"{SALES}/wages", "queue", **shared), "read pattern"),
                (lambda: clerk.subscribe(bills, "own", **shared), "lacks the grant"),
                (lambda: clerk.create_producer(f"{SALES}/bills-log"), "lacks the grant"),
                (lambda: clerk.create_producer(f"{SALES}/bills-new"), "lacks the grant"),
                (lambda: clerk.admin.queues.create("bills-log", namespace=SALES), "lacks"),
                (lambda: clerk.admin.topics.list(SALES), "lacks the grant"),
            ]:
                with pytest.raises(Unauthorized, match=reason):
                    await refused()

            async with as_role(node, "clerk") as raw:
                await raw.declare("bills-log", exclusive=True)  # it can end at any moment
                with pytest.raises(Unauthorized, match="lacks"):
                    await clerk.admin.queues.create("bills-log", namespace=SALES)
                await raw.consume(await raw.declare("bills-1"))
                await boss.admin.acls.create(
                    SALES, [Acl("User:clerk", "read", "topic", "bills-1", permission="deny")]
                )
                with pytest.raises(Closed, match=r"403.*an ACL denies"):
                    await raw.response()
                await raw.open_channel()
                await raw.consume(await raw.declare("bills-2"))
                assert await permissions.delete_patterns(SALES, "clerk")
                with pytest.raises(Closed, match="403"):
                    await raw.response()
            assert not await permissions.delete_patterns(SALES, "clerk")

        url = f"http://{node.admin_address}/admin/v2/namespaces/{SALES}/patternPermissions"
        patterns = {"configure": "", "write": "w", "read": "r"}
        async with aiohttp.ClientSession(headers={"Authorization": bearer("boss")}) as http:
            await http.put(f"{url}/clerk", json=patterns)
            assert await (await http.get(url)).json() == {"clerk": patterns}
            await http.delete(f"{url}/clerk")
            assert await (await http.get(url)).json() == {}


async def test_a_peer_cluster_follows_each_change():
    stores = [EmbeddedStore.open(None), EmbeddedStore.open(None)]
    sessions = [one.open_session() for one in stores]
    for session in sessions:
        await TenantAdministration(session).create_tenant("shop")
        await TenantAdministration(session).create_namespace("shop", "sales")
    east, west = (PatternAdministration(one) for one in sessions)
    sender, receiver = (SharedSettings(one, SystemClock()) for one in sessions)

    async def shared():
        await receiver.merge("west", SALES, await sender.merge("east", SALES))
        return await west.list(SALES)

    for permission in (CLERK, PatternPermission("clerk")):
        await east.set(SALES, permission)
        assert await shared() == (permission,)
    await east.delete(SALES, "clerk")
    assert await shared() == ()
    for one in (*sessions, *stores):
        await one.close()
