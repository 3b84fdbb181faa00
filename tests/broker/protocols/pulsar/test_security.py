"""TLS, credentials and permissions of Pulsar's clients."""

import asyncio
import ssl
import time

import pulsar
import pytest

from broker.protocols.pulsar.errors import PulsarCode
from broker.settings import OidcSettings
from magnetar import AuthenticationToken
from magnetar.enums import TlsMode
from tests.broker.access.conftest import made
from tests.broker.access.guarded import KEY, ORDERS, SECRET, access, client, prepare
from tests.broker.access.passwords import users
from tests.broker.protocols.pulsar.cluster import SILENT, running_cluster
from tests.broker.protocols.pulsar.connecting import refusal, token
from tests.broker.protocols.pulsar.raw import connected
from tests.certificates import Authority
from tests.identity_provider import AUDIENCE, IdentityProvider
from tests.support.waiting import eventually_blocking

pytestmark = pytest.mark.extended

__all__ = ["made"]


def test_the_python_client_renews_its_token_without_losing_its_producer(monkeypatch):
    monkeypatch.setenv("CLUSTER_KEY", SECRET)
    issued = []

    def new_token() -> str:
        issued.append(time.time())
        return KEY.sign({"sub": "root", "exp": time.time() + 4})

    with running_cluster(access=access()) as cluster:
        real = cluster.pulsar_client(authentication=pulsar.AuthenticationToken(new_token))
        producer = real.create_producer("t", "p")
        root = cluster.sdk_client(authentication=AuthenticationToken(KEY.sign({"sub": "root"})))
        before = root.admin.topics.stats("t").producers[0].epoch
        eventually_blocking(lambda: issued[-1] > issued[0] + 5)
        producer.send(b"x")

        assert root.admin.topics.stats("t").producers[0].epoch == before


async def publish(url: str, authentication, **options) -> None:
    def work() -> None:
        real = pulsar.Client(url, authentication, logger=SILENT, **options)
        try:
            real.create_producer("t").send(b"x")
        finally:
            real.shutdown()

    await asyncio.to_thread(work)


async def expect_refusal(node, method: str, secret: str) -> None:
    """Use the raw client, because the Python client retries a refused login until its timeout."""
    async with connected(node.pulsar_address, log_in=False) as raw:
        login = raw.log_in(auth_method=method, auth_data=secret.encode())
        assert await refusal(login) is PulsarCode.AUTHENTICATION


async def test_the_python_client_logs_in_with_a_password(made, tmp_path):
    users(tmp_path / "users", "set", "root", given="open: sesame\n")
    settings = access(users_file=str(tmp_path / "users"))
    async with made.broker("b1", access=settings, pulsar_port=0) as node:
        url = f"pulsar://{node.pulsar_address}"

        await publish(url, pulsar.AuthenticationBasic("root", "open: sesame"))
        await expect_refusal(node, "basic", "root:guess")


async def test_the_python_client_logs_in_with_a_certificate(made, tmp_path):
    authority = Authority(tmp_path)
    root, stranger = (
        pulsar.AuthenticationTLS(one.certificate, one.key)
        for one in map(authority.issue, ("root", "stranger"))
    )
    options = {"access": access(certificate_role="cn"), "tls": authority.issue("b", mutual=True)}
    async with made.broker("b1", pulsar_port=0, **options) as node:
        url = f"pulsar+ssl://{node.pulsar_address}"

        await publish(url, root, tls_trust_certs_file_path=authority.path)
        with pytest.raises(pulsar.AuthorizationError):
            await publish(url, stranger, tls_trust_certs_file_path=authority.path)


async def test_the_python_client_logs_in_with_oauth2(made):
    async with IdentityProvider() as idp:
        settings = access(oidc=OidcSettings((idp.url,), AUDIENCE), superusers=("app",))
        async with made.broker("b1", access=settings, pulsar_port=0) as node:
            url = f"pulsar://{node.pulsar_address}"

            await publish(url, pulsar.AuthenticationOauth2(idp.parameters()))
            await expect_refusal(node, "token", idp.token(aud="wiki"))


@pytest.mark.parametrize("mode", TlsMode)
async def test_one_port_takes_plain_connections_only_in_permissive_mode(made, tmp_path, mode):
    authority = Authority(tmp_path)
    trust = ssl.create_default_context(cafile=authority.path)
    async with made.broker("b1", tls=authority.issue("b", mode=mode), pulsar_port=0) as node:
        address, is_permissive = node.pulsar_address, mode is TlsMode.PERMISSIVE
        async with connected(address, ssl=trust) as secure:
            found = await secure.request("lookup", "lookup_result", topic="t")
        assert found.tls_url == f"pulsar+ssl://{address}"
        assert found.url == (f"pulsar://{address}" if is_permissive else "")
        async with connected(address, log_in=False) as plain:
            if is_permissive:
                await plain.log_in()
            else:
                with pytest.raises(EOFError):
                    await plain.log_in()


async def test_every_request_needs_its_permission(made):
    async with made.broker("b1", access=access(), pulsar_port=0) as node:
        await prepare(node)
        for fields in ({}, {"auth_method": "token", "auth_data": b"\xffwrong"}):
            async with connected(node.pulsar_address, log_in=False) as nobody:
                assert await refusal(nobody.log_in(**fields)) is PulsarCode.AUTHENTICATION
                await nobody.until_closed()
        async with connected(node.pulsar_address, **token("stranger")) as stranger:
            codes = {
                await refusal(stranger.request("lookup", "lookup_result", topic=ORDERS)),
                await refusal(stranger.request("get_partitions", "partitions", topic=ORDERS)),
                await refusal(stranger.request("get_topics", "topics", namespace="shop/sales")),
                await refusal(stranger.open_producer(ORDERS)),
            }
        async with connected(node.pulsar_address, **token("app")) as app:
            await app.open_producer(ORDERS)
            codes.add(await refusal(app.subscribe(ORDERS)))
            codes.add(await refusal(app.open_producer(ORDERS, 2, initial_subscription="s")))
            assert codes == {PulsarCode.AUTHORIZATION}

            async with client(node, "boss") as boss:
                await boss.admin.permissions.revoke("app", namespace="shop/sales")
            await app.next("close_producer")


async def test_a_client_that_answers_the_challenge_keeps_its_producer(made):
    async with made.broker("b1", access=access(), pulsar_port=0) as node:
        await prepare(node)
        options = {"features": {"auth_refresh": True}, **token("app", 3)}
        async with (
            connected(node.pulsar_address, **options) as answering,
            connected(node.pulsar_address, **options) as changing,
            connected(node.pulsar_address, **options) as silent,
        ):
            for one in (answering, changing, silent):
                await one.open_producer(ORDERS)
            for one, role in ((answering, "app"), (changing, "root")):
                await one.next("auth_challenge")
                one.send("auth_response", auth={"data": token(role)["auth_data"]})

            assert await refusal(changing.expect("pong")) is PulsarCode.AUTHENTICATION
            await silent.until_closed()
            answering.publish(b"x")
            await answering.expect("send_receipt")
