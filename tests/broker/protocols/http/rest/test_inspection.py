"""The routes of search, trace and doctor."""

from magnetar import Client
from tests.broker.protocols.http.rest.world import rest

ORDERS = "persistent/public/default/orders"


async def test_a_message_is_found_page_by_page_and_traced():
    async with rest() as call, Client(f"magnetar://{call.node.address}") as client:
        await client.admin.topics.create("orders")
        await client.admin.subscriptions.create("orders", "billing")
        producer = await client.create_producer("orders", "checkout")
        for payload in (b'{"id": 1}', b"\xff", b'{"id": 2}'):
            await producer.send(payload)

        _, first = await call("GET", f"{ORDERS}/search?pageSize=1")
        _, others = await call("GET", f"{ORDERS}/search?page={first['nextPage']}")
        assert [(one.get("data"), one.get("dataBase64")) for one in others["messages"]] == [
            (None, "/w=="),
            ('{"id": 2}', None),
        ]
        _, some = await call("GET", f"{ORDERS}/search?where=body.id%3D2")
        assert (len(some["messages"]), some["notJsonMessages"], some["nextPage"]) == (1, 1, "")

        _, trace = await call("GET", f"{ORDERS}/trace/{some['messages'][0]['messageId']}")
        assert trace["message"]["producerName"] == "checkout"
        assert [one["state"] for one in trace["subscriptions"]] == ["waiting"]

        for path in ("doctor", f"{ORDERS}/doctor"):
            assert (await call("GET", path))[1][0]["code"] == "no_consumers"
        for path in ("search?where=body.id%3D%3D%3D", "search?page=x", "trace/x"):
            assert (await call("GET", f"{ORDERS}/{path}"))[0] in (400, 412)
        assert (await call("GET", f"{ORDERS}-absent/search"))[0] == 404
