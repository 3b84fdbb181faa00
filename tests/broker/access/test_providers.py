"""Each way to authenticate, from the SDK and over HTTP to a real broker."""

import asyncio
import hashlib
import ssl
from pathlib import Path
from typing import Any

import pytest

from broker.access.opening import providers_of
from broker.access.providers import users_file
from broker.access.providers.oidc import OidcProvider
from broker.access.providers.token_keys import TokenKeysProvider
from broker.settings import AccessSettings, AuthenticationLimits, LdapSettings, OidcSettings
from magnetar import (
    AuthenticationBasic,
    AuthenticationOauth2,
    AuthenticationTLS,
    AuthenticationToken,
    Client,
)
from magnetar.authentication.basic import basic_header
from magnetar.cli.operating.new_key import new_key
from magnetar.errors import ConnectionFailed, InvalidArgument, Unauthorized
from magnetar.identity import Credentials
from magnetar.runtime.clock import SystemClock
from magnetar.tokens import Key
from tenants.users_file import read_users
from tests.broker.access.guarded import (
    KEY,
    ORDERS,
    QUICK,
    TENANTS,
    WAIT_MS,
    access,
    bearer,
    client,
    get,
    prepare,
)
from tests.broker.access.passwords import users
from tests.broker.access.plug_ins import install
from tests.broker.tls_clients import client as tls_client
from tests.broker.tls_clients import get as tls_get
from tests.certificates import Authority
from tests.identity_provider import AUDIENCE, IdentityProvider, SkippingClock
from tests.support.cluster import InProcessCluster
from tests.support.file_faults import IO_ERROR, unreadable

MANUAL = Path(__file__).parents[3] / "docs/operating/access_control.md"


@pytest.mark.parametrize("retired", ["../old.key", "old.key.bak"])
async def test_signing_keys_are_replaced_while_the_broker_runs(
    made: InProcessCluster, tmp_path: Path, retired: str
) -> None:
    keys = tmp_path / "keys"
    keys.mkdir()
    (keys / "old.key").write_bytes(KEY.material)
    private, public = new_key("EdDSA")
    (tmp_path / "new").write_bytes(private)
    new = "Bearer " + Key.read(str(tmp_path / "new")).sign({"sub": "root"})
    async with (
        made.broker("b1", access=access(token_key=str(keys), limits=QUICK)) as node,
        client(node, "root") as old,
    ):
        consumer = await old.subscribe("orders", "s")
        assert (await get(node, TENANTS, new))[0] == 401
        (keys / "new.pub").write_bytes(public[:40])
        assert [(await get(node, TENANTS, one))[0] for one in (bearer("root"), new)] == [200, 503]
        (keys / "new.pub").write_bytes(public)
        assert [(await get(node, TENANTS, one))[0] for one in (bearer("root"), new)] == [200, 200]

        (keys / "old.key").rename(keys / retired)
        with pytest.raises(Unauthorized, match="token signed with EdDSA"):
            await consumer.receive(WAIT_MS)


@pytest.mark.extended
async def test_removing_the_last_key_ends_its_streams(
    made: InProcessCluster, tmp_path: Path
) -> None:
    keys = tmp_path / "keys"
    keys.mkdir()
    (keys / "leaked.key").write_bytes(KEY.material)
    async with (
        made.broker("b1", access=access(token_key=str(keys), limits=QUICK)) as node,
        client(node, "root") as holder,
    ):
        consumer = await holder.subscribe("orders", "s")

        (keys / "leaked.key").unlink()

        with pytest.raises(Unauthorized, match="has no key"):
            await consumer.receive(WAIT_MS)


class WritingClock(SkippingClock):
    """Calls `meanwhile` instead of sleeping."""

    def __init__(self, meanwhile) -> None:
        self._meanwhile = meanwhile

    def monotonic_s(self) -> float:
        return self._skipped_s

    async def sleep(self, seconds: float) -> None:
        self._meanwhile()
        self.skip(seconds)


@pytest.mark.parametrize("in_folder", [True, False])
@pytest.mark.parametrize("remove", [Path.unlink, lambda file: file.write_text("")])
async def test_an_unreadable_file_keeps_no_removed_key_valid(
    tmp_path: Path, remove: Any, in_folder: bool
) -> None:
    leaked, token = tmp_path / "leaked.key", Credentials(KEY.sign({"sub": "app"}))
    leaked.write_bytes(KEY.material)
    settings = AccessSettings(token_key=str(tmp_path if in_folder else leaked))
    provider = TokenKeysProvider(settings, WritingClock(lambda: None))
    (tmp_path / "next.key").touch()
    assert await provider.identify(token)

    remove(leaked)

    with pytest.raises(Unauthorized, match="was removed"):
        await provider.identify(token)


async def test_an_unreadable_folder_of_keys_is_an_outage(tmp_path: Path) -> None:
    (tmp_path / "cluster.key").write_bytes(KEY.material)
    token = Credentials(KEY.sign({"sub": "app"}))
    provider = TokenKeysProvider(
        AccessSettings(token_key=str(tmp_path)), WritingClock(lambda: None)
    )

    with unreadable(tmp_path), pytest.raises(InvalidArgument, match=IO_ERROR):
        await provider.identify(token)

    assert await provider.identify(token)


async def test_a_key_that_is_written_again_refuses_nobody(tmp_path: Path) -> None:
    file = tmp_path / "cluster.key"
    file.write_bytes(KEY.material)
    clock = WritingClock(lambda: file.write_bytes(KEY.material))
    provider = TokenKeysProvider(AccessSettings(token_key=str(file)), clock)

    file.write_text("")

    assert await provider.identify(Credentials(KEY.sign({"sub": "app"})))


async def test_large_tokens_work_or_are_refused_by_their_size(
    made: InProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    large, above, huge = (
        KEY.sign({"sub": "root", "filler": "x" * size}) for size in (24_000, 26_000, 200_000)
    )
    async with made.broker("b1", access=access()) as node:
        assert (await get(node, TENANTS, f"Bearer {large}"))[0] == 200
        async with client(node, authentication=AuthenticationToken(large)) as one:
            await one.admin.tenants.list()

        status, text = await get(node, TENANTS, f"Bearer {above}")
        assert status == 401 and "the limit is 32768" in text
        async with client(node, authentication=AuthenticationToken(huge)) as one:
            with pytest.raises(Unauthorized, match="the limit is 32768"):
                await one.admin.tenants.list()
        assert (await get(node, TENANTS, f"Bearer {huge[:45_000]}"))[0] == 400
        assert "header that is too long" in caplog.text and "HTTP/1 on" not in caplog.text


async def test_the_keys_of_a_kubernetes_api_server(tmp_path: Path) -> None:
    files, context = Authority(tmp_path).issue("api"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    file, clock = tmp_path / "token", SkippingClock()
    file.write_text("first")
    async with IdentityProvider(tls=context) as api:
        settings = OidcSettings(
            (api.url,), AUDIENCE, token_file=str(file), trust_certs=files.trust_certs
        )
        provider = OidcProvider(api.url, settings, AuthenticationLimits(timeout_s=60), clock)
        for token in ("first", "second"):
            file.write_text(token)
            api.reader_token = token
            api.add_key(token)
            assert (await provider.identify(Credentials(api.token()))).role == "app"
            clock.skip(1)


async def test_key_downloads_obey_retry_after() -> None:
    clock = SkippingClock()
    async with IdentityProvider() as idp:
        idp.retry_after = "300"
        provider = OidcProvider(
            idp.url, OidcSettings((idp.url,), AUDIENCE), AuthenticationLimits(timeout_s=60), clock
        )
        for _ in range(3):
            with pytest.raises(ConnectionFailed, match="status 429"):
                await provider.identify(Credentials(idp.token()))
            clock.skip(1)
        assert len(idp.requests) == 1


async def test_tokens_of_an_identity_provider(made: InProcessCluster) -> None:
    async with IdentityProvider() as idp:
        oidc = OidcSettings((f"{idp.url}/",), AUDIENCE, groups_claim="realm_access.roles")
        async with made.broker("b1", access=access(oidc=oidc)) as node:
            await prepare(node)
            async with client(node, authentication=AuthenticationOauth2(idp.parameters())) as one:
                await (await one.create_producer(ORDERS)).send(b"1")
            for claims, status, says in (
                ({"realm_access": {"roles": ["staff", "root"]}}, 200, "shop"),
                ({}, 403, "role 'app' may not"),
                ({"aud": "wiki"}, 401, "wrong audience"),
                ({"exp": 1}, 401, "expired"),
                ({"exp": None}, 401, "no claim `exp`"),
                ({"nbf": 2**40}, 401, "not valid yet"),
                ({"iss": f"{idp.url}/other"}, 401, "token signed with HS256"),
            ):
                answer = await get(node, TENANTS, f"Bearer {idp.token(**claims)}")
                assert answer[0] == status and says in answer[1]


@pytest.mark.parametrize("discovery", [True, False])
async def test_published_keys_rotate_and_outlast_an_outage(discovery: bool) -> None:
    clock = SkippingClock()
    async with IdentityProvider() as idp:
        settings = OidcSettings((idp.url,), AUDIENCE, "" if discovery else f"{idp.url}/keys")
        provider = OidcProvider(idp.url, settings, AuthenticationLimits(timeout_s=60), clock)
        first = Credentials(idp.token())
        await asyncio.gather(*(provider.identify(first) for _ in range(20)))
        assert idp.key_requests == 1

        clock.skip(1)
        idp.add_key("second")
        second = Credentials(idp.token())
        assert (await provider.identify(second)).role == "app"

        del idp.keys["first"]
        clock.skip(300)
        await provider.identify(second)
        clock.skip(1)
        with pytest.raises(Unauthorized, match="signed with a key that this cluster does not"):
            await provider.identify(first)

        idp.down = True
        clock.skip(300)
        assert (await provider.identify(second)).role == "app"
        clock.skip(1)
        with pytest.raises(ConnectionFailed):
            await provider.identify(first)


@pytest.mark.extended
@pytest.mark.usefixtures("cheap_hashes")
async def test_a_right_password_is_hashed_once_per_line(tmp_path: Path, monkeypatch) -> None:
    users(file := tmp_path / "users", "set", "ann", given="first\n")
    provider, hashed, matches = (
        users_file.UsersFileProvider(str(file), AuthenticationLimits()),
        [],
        users_file.matches,
    )
    monkeypatch.setattr(
        users_file, "matches", lambda *given: not hashed.append(given[1]) and matches(*given)
    )
    first = Credentials(username="ann", password="first")

    await provider.identify(first)
    users(file, "set", "bob", given="other\n")
    assert (await provider.identify(first)).role == "ann"
    assert hashed == ["first"]

    with pytest.raises(Unauthorized):
        await provider.identify(Credentials(username="ann", password="wrong"))
    users(file, "set", "ann", given="second\n")
    with pytest.raises(Unauthorized):
        await provider.identify(first)


@pytest.mark.extended
@pytest.mark.usefixtures("cheap_hashes")
async def test_passwords_of_a_file(made: InProcessCluster, tmp_path: Path) -> None:
    file = tmp_path / "users"
    users(file, "set", "root", given="sésame: open\r\n")
    assert file.stat().st_mode & 0o077 == 0 and "open" not in file.read_text()
    file.write_text(f"# staff\r\n\r\n{file.read_text()}", "utf-8-sig")
    assert users(file, "list") == "root\n"
    limits = AuthenticationLimits(cache_s=0.3, timeout_s=60)
    async with (
        made.broker("b1", access=access(users_file=str(file), limits=limits)) as node,
        client(node, authentication=AuthenticationBasic("root", "se\u0301same: open")) as root,
    ):
        wrong = await get(node, TENANTS, basic_header("root", "guess"))
        assert wrong[0] == 401 and wrong == await get(node, TENANTS, basic_header("eve", "guess"))
        consumer = await root.subscribe("orders", "s")

        users(file, "delete", "root")
        with pytest.raises(Unauthorized, match="user name or the password is wrong"):
            await consumer.receive(WAIT_MS)
    assert file.read_text() == "# staff\n\n"


def test_a_plain_password_in_the_file_is_refused_and_not_shown(tmp_path: Path) -> None:
    (tmp_path / "users").write_text("\nalice:hunter2\n")
    with pytest.raises(InvalidArgument, match="line 2: expected NAME:ARGON2-HASH") as refused:
        read_users(tmp_path / "users")
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize("kind, role", [("CN", "alice"), ("dns", "alice.test")])
async def test_client_certificates(
    made: InProcessCluster, tmp_path: Path, kind: str, role: str
) -> None:
    authority = Authority(tmp_path)
    alice, bob = (authority.issue(name, (f"{name}.test",)) for name in ("alice", "bob"))
    settings = access(certificate_role=kind, superusers=(role,))
    async with made.broker("b1", access=settings, tls=authority.issue("b", mutual=True)) as node:
        async with Client(
            f"magnetar+tls://{node.tls_address}",
            tls_trust_certs_file_path=authority.path,
            authentication=AuthenticationTLS(alice.certificate, alice.key),
        ) as one:
            await (await one.create_producer("orders")).send(b"1")
        assert [(await tls_get(node, TENANTS, tls))[0] for tls in (alice, bob)] == [200, 403]
        token = AuthenticationToken(KEY.sign({"sub": "app"}))
        async with tls_client(node, alice, authentication=token) as both:
            with pytest.raises(Unauthorized, match="role 'app'"):
                await both.admin.tenants.list()


async def test_a_certificate_that_nobody_verified_gives_no_role(
    made: InProcessCluster, tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    root, settings = authority.issue("root"), access(certificate_role="cn")
    async with made.broker("b1", access=settings, tls=root) as node, tls_client(node, root) as one:
        assert (await tls_get(node, TENANTS, root))[0] == 401
        with pytest.raises(Unauthorized, match="authentication is required"):
            await one.admin.tenants.list()


async def test_the_plug_in_of_the_manual(
    made: InProcessCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    install("reference/behaviour/access_control.md", "## Your own provider", tmp_path, monkeypatch)
    file = tmp_path / "keys.json"
    file.write_text(f'{{"{hashlib.sha256(b"key-123").hexdigest()}": "app"}}')

    async with made.broker("b1", access=access(plugins=(f"api-keys={file}",))) as node:
        await prepare(node)
        async with client(node, authentication=AuthenticationToken("key-123")) as one:
            await (await one.create_producer(ORDERS)).send(b"1")
        assert (await get(node, TENANTS, "Bearer key-456"))[0] == 401
        file.unlink()
        for path, expected in ((TENANTS, 503), ("/metrics", 503), ("/readyz", 200)):
            status, text = await get(node, path, "Bearer key-456")
            assert status == expected and str(file) not in text


async def test_malformed_credentials_get_401(made: InProcessCluster) -> None:
    async with made.broker("b1", access=access()) as node:
        for header in (
            "Bearer",
            "Bearer ä.ö.ü",
            "Bearer a.b.c",
            "Bearer x",
            "Basic !",
            "Basic cm9vdDo=",
            "Broker ä",
            "Negotiate x",
            basic_header("root", "x"),
        ):
            assert (await get(node, TENANTS, header))[0] == 401, header


@pytest.mark.parametrize(
    "settings, says",
    [
        ({"oidc": OidcSettings(("https://login.invalid",))}, "needs --oidc-audience"),
        ({"oidc": OidcSettings(("http://login.invalid",), "a")}, "must be an https:// URL"),
        (
            {"oidc": OidcSettings(("https://a.invalid", "https://b.invalid"), "a", token_file="t")},
            "--oidc-token-file requires a single",
        ),
        (
            {"oidc": OidcSettings(("https://a.invalid",), "a", trust_certs="none")},
            "cannot read none",
        ),
        ({"token_key": str(MANUAL.parent)}, "is not named like a key"),
        ({"certificate_role": "ou"}, "must be cn, dns, uri or email"),
        ({"users_file": "missing"}, "cannot read missing"),
        ({"ldap": LdapSettings(("ldap://a.invalid",))}, "--ldap-base needs a distinguished name"),
        ({"ldap": LdapSettings(("a.invalid:389",), "dc=a")}, "--ldap-url must be ldaps://"),
        (
            {"ldap": LdapSettings(("ldap://a.invalid",), "dc=a", group_roles=("cn=g,dc=a",))},
            "ROLE=DN",
        ),
        ({"plugins": ("missing",)}, "no installed package has an entry point 'missing'"),
    ],
)
def test_bad_settings_stop_the_start(settings: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidArgument, match=says):
        dict(providers_of(AccessSettings(**settings), SystemClock()))
