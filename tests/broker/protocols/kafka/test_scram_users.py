"""Kafka's admin clients describe and change the SCRAM credentials of a tenant's users."""

import asyncio
import hashlib
import logging
from base64 import b64encode
from dataclasses import replace

import pytest
from confluent_kafka import admin as confluent

from broker.protocols.credentials import password_header
from broker.protocols.kafka.errors import KafkaCode
from broker.protocols.kafka.messages import users as wire
from broker.protocols.kafka.messages.quotas import DescribeClientQuotasRequest, QuotaFilter
from tests.broker.access.guarded import get
from tests.broker.protocols.kafka.raw import connected
from tests.broker.protocols.kafka.scram import APP, SECRET, accepts, log_in, node, users
from tests.broker.protocols.kafka.secured import SALES, logged_in, password

pytestmark = pytest.mark.extended

__all__ = ["node", "users"]

SALT = b"a salt of the client"
SHA_256 = wire.Upsertion("new", 1, 4096, SALT, hashlib.pbkdf2_hmac("sha256", b"pw", SALT, 4096))
SHA_512 = wire.Upsertion("new", 2, 16384, SALT, hashlib.pbkdf2_hmac("sha512", b"pw", SALT, 16384))


async def alter(raw, *changes) -> dict[str, int]:
    request = wire.AlterUserScramCredentialsRequest(
        [one for one in changes if isinstance(one, wire.Deletion)],
        [one for one in changes if isinstance(one, wire.Upsertion)],
    )
    return {one.name: one.error for one in (await raw.call(request)).users}


async def describe(raw, *names: str) -> dict | int:
    """Return each user's iterations by mechanism, or an error code."""
    request = wire.DescribeUserScramCredentialsRequest([*map(wire.UserName, names)] or None)
    response = await raw.call(request)
    return response.error or {
        user.name: user.error or {one.mechanism: one.iterations for one in user.credentials}
        for user in response.users
    }


async def test_confluent_kafka_creates_a_user_that_logs_in_on_other_ports_too(node):
    settings = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "log_level": 0}
    settings |= {"sasl.username": f"{SALES}/boss", "sasl.password": password("boss")}
    admin = confluent.AdminClient({"bootstrap.servers": str(node.kafka_address), **settings})
    info = confluent.ScramCredentialInfo(confluent.ScramMechanism.SCRAM_SHA_512, 4096)

    async def change(one) -> None:
        await asyncio.to_thread(admin.alter_user_scram_credentials([one])["boss"].result, 30)

    async def http_status(secret: str) -> int:
        header = password_header("shop/boss", secret)
        return (await get(node, "/admin/v2/namespaces/shop", header))[0]

    await change(confluent.UserScramCredentialUpsertion("boss", info, SECRET.encode()))

    found = await asyncio.to_thread(admin.describe_user_scram_credentials().result, 30)
    assert sorted(found) == ["app", "boss"]
    assert [vars(one) for one in found["boss"].scram_credential_infos] == [vars(info)]
    assert await accepts(node, f"{SALES}/boss", SECRET)
    assert (await http_status(SECRET), await http_status("guess")) == (200, 401)
    async with connected(node.kafka_address) as raw:
        assert not (await raw.log_in(f"{SALES}/boss", SECRET)).error

        await change(confluent.UserScramCredentialDeletion("boss", info.mechanism))

        with pytest.raises(ConnectionError):
            await raw.frame()
    assert not await accepts(node, f"{SALES}/boss", SECRET)


async def test_each_mechanism_is_set_and_deleted_and_the_log_has_no_secret(node, caplog):
    caplog.set_level(logging.DEBUG)
    async with logged_in(node, "boss") as boss:
        assert await alter(boss, SHA_256, SHA_512) == {"new": 0}
        assert await describe(boss, "new") == {"new": {1: 4096, 2: 16384}}
        assert await accepts(node, "shop/new", "pw")
        quotas = await boss.call(DescribeClientQuotasRequest([QuotaFilter("user", 2)]))
        assert (quotas.error, quotas.quotas) == (0, [])

        assert await alter(boss, wire.Deletion("new", 2)) == {"new": 0}
        assert not await accepts(node, "shop/new", "pw")
        both = wire.Deletion("new", 1), wire.Deletion("new", 2)
        assert await alter(boss, *both) == {"new": KafkaCode.RESOURCE_NOT_FOUND}
        assert await accepts(node, "shop/new", "pw", "SCRAM-SHA-256")

        assert await alter(boss, both[0]) == {"new": 0}
        assert await describe(boss) == {"app": {1: 8192, 2: 8192}}
        assert await describe(boss, "new", "nobody", "a/b", "app", "app") == {
            **dict.fromkeys(["new", "nobody", "a/b"], KafkaCode.RESOURCE_NOT_FOUND),
            "app": KafkaCode.DUPLICATE_RESOURCE,
        }

    assert "set SCRAM-SHA-256 and SCRAM-SHA-512 of user 'new' of tenant shop by boss" in caplog.text
    for secret in (SALT, SHA_256.salted_password):
        forms = repr(secret)[2:-1], secret.hex(), b64encode(secret).decode()
        assert not any(form in caplog.text for form in forms)


async def test_an_invalid_change_leaves_its_user_unchanged_and_does_not_stop_others(node):
    invalid = [
        (replace(SHA_512, iterations=4095), KafkaCode.UNACCEPTABLE_CREDENTIAL),
        (replace(SHA_512, iterations=16385), KafkaCode.UNACCEPTABLE_CREDENTIAL),
        (replace(SHA_512, salt=b""), KafkaCode.UNACCEPTABLE_CREDENTIAL),
        (replace(SHA_512, salted_password=b""), KafkaCode.UNACCEPTABLE_CREDENTIAL),
        (replace(SHA_512, mechanism=0), KafkaCode.UNSUPPORTED_SASL_MECHANISM),
        (SHA_256, KafkaCode.DUPLICATE_RESOURCE),
        (wire.Deletion("new", 2), KafkaCode.DUPLICATE_RESOURCE),
    ]
    async with logged_in(node, "boss") as boss:
        for change, code in invalid:
            results = await alter(boss, SHA_256, change, replace(SHA_256, name="good"))
            assert results == {"new": code, "good": 0}
        for name in ("", "public/new", "tenant:public/new"):
            results = await alter(boss, replace(SHA_256, name=name))
            assert results == {name: KafkaCode.UNACCEPTABLE_CREDENTIAL}

        assert [*await describe(boss)] == ["app", "good"]


async def test_only_an_administrator_of_the_tenant_sees_and_changes_its_users(node, users):
    await users.create("", "new", SECRET)
    async with (
        connected(node.kafka_address) as app,
        logged_in(node, "boss", "public/default") as elsewhere,
        logged_in(node, "root", "public/default") as root,
        logged_in(node, "boss") as boss,
    ):
        await log_in(app, APP, SECRET)
        refused = KafkaCode.CLUSTER_AUTHORIZATION_FAILED
        for raw in (app, elsewhere):
            assert await describe(raw) == await describe(raw, "app") == refused
            results = await alter(raw, SHA_512, wire.Deletion("app", 1))
            assert results == {"new": refused, "app": refused}

        assert await alter(boss, SHA_512) == {"new": 0}
        assert await describe(root) == {}
    assert await accepts(node, f"{SALES}/new", SECRET), "the cluster's user is not changed"
