"""Stored users: their administration, and the meaning of a login name."""

import asyncio
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator

import pytest

from magnetar.errors import InvalidArgument, ResourceExists, ResourceNotFound
from metadata.embedded.store import EmbeddedSession, EmbeddedStore
from metadata.tenants import TenantRepository
from tenants.administration import TenantAdministration
from tenants.passwords import SCRAM_SHA_256, SCRAM_SHA_512, derive_verifier
from tenants.tenant_limits import TenantLimitAdministration
from tenants.user_administration import UserAdministration
from tenants.user_cache import UserCache


@pytest.fixture
async def session() -> AsyncIterator[EmbeddedSession]:
    store = EmbeddedStore.open(None)
    opened = store.open_session()
    await TenantAdministration(opened).create_tenant("shop")
    yield opened
    await opened.close()
    await store.close()


@pytest.fixture
def users(session) -> UserAdministration:
    return UserAdministration(session)


def test_the_verifier_of_the_example_in_rfc_7677() -> None:
    found = derive_verifier(SCRAM_SHA_256, 4096, b64decode("W22ZaJ0SNY7soEsUEjb6gQ=="), "pencil")
    assert b64encode(found.stored_key) == b"WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY="
    assert b64encode(found.server_key) == b"wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
    assert repr(found) == "Verifier(mechanism='SCRAM-SHA-256', iterations=4096)"


async def test_a_rotation_shares_the_salt_and_survives_a_retry(users) -> None:
    (old,) = (await users.create("shop", "alice", "old")).verifiers(SCRAM_SHA_512)
    for _ in range(2):
        record = await users.set_password("shop", "alice", "new", keep_previous=True)
        new, previous = record.verifiers(SCRAM_SHA_512)
        assert (previous, new.salt) == (old, old.salt)
    assert (await users.end_rotation("shop", "alice")).verifiers(SCRAM_SHA_512) == (new,)
    (third,) = (await users.set_password("shop", "alice", "third")).verifiers(SCRAM_SHA_512)
    assert third.salt != old.salt


async def test_one_mechanism_is_set_and_deleted(users) -> None:
    short, long = (derive_verifier(one, 4096, b"s", "pw") for one in (SCRAM_SHA_256, SCRAM_SHA_512))
    await users.set_verifier("shop", "alice", long)
    assert (await users.set_verifier("shop", "alice", short)).passwords[0].verifiers == (
        short,
        long,
    )
    await users.delete_verifier("shop", "alice", SCRAM_SHA_256)
    with pytest.raises(ResourceNotFound):
        await users.delete_verifier("shop", "alice", SCRAM_SHA_256)
    assert not (await users.delete_verifier("shop", "alice", SCRAM_SHA_512)).passwords
    with pytest.raises(InvalidArgument, match="iterations"):
        await users.set_verifier("shop", "alice", derive_verifier(SCRAM_SHA_256, 1, b"s", "pw"))


async def test_deleting_the_last_verifier_also_ends_a_previous_imported_hash(users) -> None:
    await users.create("shop", "alice", "", imported_hash=f"$rabbitmq${'A' * 48}")
    await users.set_password("shop", "alice", "new", keep_previous=True)
    await users.delete_verifier("shop", "alice", SCRAM_SHA_256)
    assert not (await users.delete_verifier("shop", "alice", SCRAM_SHA_512)).passwords


@pytest.mark.parametrize("name", ["", "a/b", "ldap:root", "a\n", " a", "a*", "x" * 257, "\ud800"])
async def test_invalid_names_are_refused(users, name) -> None:
    with pytest.raises(InvalidArgument):
        await users.create("shop", name, "pw")


async def test_a_user_needs_a_free_name_and_a_tenant(users) -> None:
    await users.create("shop", "alice", "pw")
    with pytest.raises(ResourceExists):
        await users.create("shop", "alice", "pw")
    with pytest.raises(ResourceNotFound):
        await users.create("bank", "alice", "pw")


@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_a_new_tenant_of_the_same_name_has_no_users(users, session, is_interrupted) -> None:
    tenants = TenantAdministration(session)
    await users.create("shop", "alice", "pw")
    with pytest.raises(ResourceExists):
        await tenants.create_tenant("shop")
    assert await users.list("shop") == ["alice"]
    if is_interrupted:
        await TenantRepository(session).delete("shop")
    else:
        await tenants.delete_tenant("shop")
        assert await UserCache(session).get("shop", "alice") is None
    await tenants.create_tenant("shop")
    assert await users.list("shop") == []


async def test_a_plain_name_means_the_clusters_user_first(users, session) -> None:
    both, own = await users.create("", "a", "pw"), await users.create("shop", "a", "pw")
    only = await users.create("shop", "b", "pw")
    cache = UserCache(session)
    assert await cache.find("a", "shop") == [both, own]
    assert await cache.find("shop/a", "public") == [own]
    assert await cache.find("b", "shop") == [only]
    for name in ("b", "/a", "shop/", "x/shop/a", ""):
        assert await cache.find(name, "public") == []


async def test_unknown_names_take_no_entry_and_no_watch(users, session, monkeypatch) -> None:
    monkeypatch.setattr("tenants.user_cache.MAX_CACHED", 1_100)
    await users.create("shop", "alice", "pw")
    cache, watched, changes, watch = UserCache(session), [], [], session.watch
    monkeypatch.setattr(session, "watch", lambda path, to: watched.append(path) or watch(path, to))
    cache.on_change(lambda: changes.append(1))
    alice = await cache.get("shop", "alice")

    for number in range(3_000):
        for tenant in ("shop", f"t{number}"):
            assert await cache.find(f"u{number}", tenant) == []
            assert await cache.access_key(tenant, f"k{number}") is None

    assert len(watched) <= 3 * 256 + 2 and not changes
    assert await cache.get("shop", "alice") is alice


@pytest.mark.parametrize("limit", [2, 20])
async def test_a_tenant_has_at_most_max_users(session, limit) -> None:
    users = UserAdministration(session, cache=UserCache(session))
    await TenantLimitAdministration(session).set("shop", {"max_users": limit})
    hashed, verifier = f"$rabbitmq${'A' * 48}", derive_verifier(SCRAM_SHA_256, 4096, b"s", "pw")

    imports = (users.create("shop", f"u{n}", "", imported_hash=hashed) for n in range(limit + 3))
    await asyncio.gather(*imports, return_exceptions=True)

    first, *_ = names = await users.list("shop")
    assert len(names) == limit
    for creation in (users.create("shop", "x", "pw"), users.set_verifier("shop", "x", verifier)):
        with pytest.raises(InvalidArgument, match=f"max_users is {limit}"):
            await creation
    with pytest.raises(ResourceExists):
        await users.create("shop", first, "pw")
    await users.set_verifier("shop", first, verifier)
    await users.delete("shop", first)
    await users.create("shop", "x", "pw")
