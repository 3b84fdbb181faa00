"""Logins, users, and what each caller sees. `tests/broker/access/test_matrix.py` has each route."""

import asyncio
import json
import logging
from base64 import b64encode
from hashlib import sha256

import pytest

from broker.service.administration.operations import Tenants
from magnetar.admin.acl_values import PatternPermission
from tests.broker.protocols.amqp.conftest import Inbox
from tests.broker.protocols.http.rabbitmq.conftest import Api, ours, token
from tests.support.waiting import eventually_blocking

pytestmark = ours

LISTS = "vhosts queues exchanges bindings consumers connections policies users"
EMPTY = {"routing_key": "jobs", "payload": "", "payload_encoding": "string"}
GET_ONE = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}


def hashed(password: str) -> str:
    return b64encode(b"salt" + sha256(b"salt" + password.encode()).digest()).decode()


@pytest.fixture
def shop(api, admin) -> Api:
    """The API for the administrator of a new tenant, with a virtual host there."""
    admin.tenants.create(tenant := f"t{api.host}")
    api.create(
        f"users/{tenant}%2Fann", {"password_hash": hashed("sesame"), "tags": "administrator"}
    )
    made = Api(api.port, f"{tenant}/sales", (f"{tenant}/ann", "sesame"))
    eventually_blocking(lambda: made("PUT", "vhosts/@").status == 201)
    made.create("queues/@/jobs", {"durable": True})
    return made


def test_the_administrator_of_a_tenant_sees_nothing_of_another(api, shop, connect):
    other, own = connect(), connect(shop.host, shop.login)
    other.queue_declare("secret", durable=True)
    Inbox(other, "secret")
    Inbox(own, "jobs")
    api.create("policies/@/p", {"pattern": "", "definition": {"max-length": 1}})
    api.create(f"users/{api.host}", {"password_hash": hashed("other"), "tags": []})
    [connection] = api.get("vhosts/@/connections")

    for name in LISTS.split():
        assert api.host in json.dumps(api.get(name)).replace(f"t{api.host}", ""), name
        found = shop.get(name)
        assert {one.get("vhost", shop.host) for one in found} <= {shop.host}
        assert api.host not in json.dumps(found).replace(f"t{api.host}", ""), name
    totals = shop.get("overview")["object_totals"]
    assert totals == {"connections": 1, "consumers": 1, "exchanges": 6, "queues": 1}
    assert shop("DELETE", f"connections/{connection['name']}").status == 404
    assert shop("DELETE", "connections/username/root").status == 204
    assert api.get("vhosts/@/connections") == [connection]
    for host in (api.host, "missing"):
        assert shop("POST", f"exchanges/{host}/amq.topic/publish", EMPTY).status == 401


def test_a_user_has_its_patterns_until_it_is_deleted(shop, admin, connect, caplog):
    caplog.set_level(logging.INFO, "audit")
    shop.create("users/bob", {"password": "a long secret", "tags": "management"})
    admin.permissions.set_patterns(shop.host, PatternPermission("bob", read="^jobs$"))
    bob = shop.as_user(("bob", "a long secret"))  # the virtual host names the tenant
    Inbox(connect(shop.host), "jobs")

    eventually_blocking(lambda: bob("GET", "queues/@").status == 200)
    assert [one["consumers"] for one in bob.get("queues/@")] == [1]
    assert [one["channel_details"] for one in bob.get("consumers/@")] == [{}]
    assert bob("POST", "queues/@/jobs/get", GET_ONE).status == 200
    assert bob("POST", "exchanges/@/amq.default/publish", EMPTY).status == 401
    assert bob("DELETE", "queues/@/jobs").status == 401
    assert shop.as_user(("bob", "wrong"))("GET", "queues/@").status == 401
    assert "PUT /api/users/bob" in caplog.text
    assert "a long secret" not in caplog.text

    assert shop("PUT", "users/bob", {"tags": [1]}).status == 400
    assert shop("PUT", "users/bob", {"tags": ["administrator"]}).status == 204
    assert shop.get("users/bob")["tags"] == shop.get("whoami")["tags"] == ["administrator"]
    assert shop("DELETE", "users/bob").status == 204
    shop.create("users/bob", {"password_hash": hashed("a long secret"), "tags": ""})
    assert shop.get("users/bob")["tags"] == []
    eventually_blocking(lambda: "lacks the grant" in bob("GET", "queues/@").body["reason"])


def test_the_tag_monitoring_shows_the_queues_until_it_is_removed(shop):
    shop.create("users/eye", {"password_hash": hashed("p"), "tags": "policymaker, monitoring"})
    eye = shop.as_user(("eye", "p"))

    eventually_blocking(lambda: eye("GET", "queues/@").status == 200)
    assert eye("DELETE", "queues/@/jobs").status == 401
    for users in (shop.get("users"), shop.get("definitions")["users"]):
        assert [x["tags"] for x in users if x["name"] == "eye"] == [["policymaker", "monitoring"]]

    assert shop("PUT", "users/eye", {"password_hash": hashed("p"), "tags": []}).status == 204
    eventually_blocking(lambda: eye("GET", "queues/@").status == 401)


@pytest.mark.parametrize("password", [{}, {"password_hash": ""}])
def test_a_user_that_is_put_without_a_password_has_none(api, password):
    path, own = f"users/u{api.host}", api.as_user((f"u{api.host}", "p"))
    api.create(path, {"tags": "management", **password})
    assert api("PUT", path, {"password_hash": hashed("p"), "tags": "management"}).status == 204
    eventually_blocking(lambda: own("GET", "whoami").status == 200)

    assert api("PUT", path, {"tags": "management", **password}).status == 204

    eventually_blocking(lambda: own("GET", "whoami").status == 401)
    assert api("DELETE", path).status == 204


def test_a_role_without_permissions_gets_empty_lists(api, connect):
    connect()
    stranger = api.as_user(token("stranger"))

    assert [stranger.get(name) for name in LISTS.split()] == [[]] * len(LISTS.split())
    assert stranger("DELETE", "connections/username/root").status == 401


def test_pages_of_other_sites_cannot_use_the_api(api):
    path = "exchanges/@/amq.topic/publish"

    assert api("POST", path, EMPTY).status == 200
    assert api("POST", path, EMPTY, Origin="https://example.com").status == 403
    assert api("GET", "overview", Sec_Fetch_Site="cross-site").status == 403
    assert api("POST", path, EMPTY, Content_Type="text/plain").status == 415


@pytest.mark.parametrize("tags", [["administrator", "monitoring"], ["monitoring"], []])
def test_an_administrator_changes_its_own_password_and_tags_in_one_call(
    api, shop, tags, monkeypatch
):
    path, read = f"users/t{api.host}%2Fann", Tenants.administrators

    async def slowly(*args):  # the broker's cache has the new password by then
        await asyncio.sleep(0.2)
        return await read(*args)

    monkeypatch.setattr(Tenants, "administrators", slowly)

    assert shop("PUT", path, {"password_hash": hashed("new"), "tags": tags}).status == 204

    assert api.get(path)["tags"] == tags
    renewed = shop.as_user((f"t{api.host}/ann", "new"))
    eventually_blocking(lambda: renewed("GET", "queues/@").status == (200 if tags else 401))
    assert api("DELETE", path).status == 204  # an export refuses two passwords for one name
