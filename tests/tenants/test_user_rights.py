"""A right belongs to one user, and ends with it. `Shop.add_user` stores a user as 0.6.0 did."""

from dataclasses import replace
from functools import partial
from itertools import count

import pytest

from magnetar.admin.acl_values import Acl, AclFilter, PatternPermission
from magnetar.admin.values import Permission
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    ResourceExists,
    ResourceNotFound,
)
from magnetar.runtime.clock import SystemClock
from metadata.embedded.store import EmbeddedStore
from metadata.tenants import Grant, NamespaceRecord, NamespaceRepository
from tenants.administration import TenantAdministration
from tenants.passwords import SCRAM_SHA_256, derive_verifier
from tenants.shared_settings import SharedSettings
from tenants.user_administration import UserAdministration
from tests.tenants.shop import ALICE, SALES, Shop

KINDS = ("grant", "topic", "administrator", "acl", "patterns")
NAMES = ("alice", ALICE, "shop/alice", "shop/sales/alice")
HOMES = {"shop": ALICE, "": "alice"}


class Site(Shop):
    def __init__(self, store) -> None:
        super().__init__(store)
        self.users = UserAdministration(store)
        self.tenants = TenantAdministration(store)

    async def create(self, tenant: str, name: str = "alice", *groups: str) -> None:
        await self.users.set_no_password(tenant, name)
        await self.users.set_groups(tenant, name, groups)

    async def give(self, kind: str, name: str) -> None:
        if kind == "grant":
            await self.grants.grant(name, ["produce"], namespace=SALES)
        elif kind == "topic":
            await self.grants.grant(name, ["produce"], topic=f"{SALES}/orders")
        elif kind == "administrator":
            await self.grants.grant(name, ["admin"], tenant="shop")
        elif kind == "acl":
            await self.acls.create(SALES, [Acl(f"User:{name}", "all", "topic", "*")])
        else:
            await self.patterns.set(SALES, PatternPermission(name, write=".*"))

    async def publishers(self) -> set[str]:
        return {role for role in HOMES.values() if await self.publishes(role)}

    async def stored(self) -> list[object]:
        record, _ = await NamespaceRepository(self.store).get("shop", "sales")
        roles = await self.tenants.administrators("shop")
        return [*roles, *record.grants, *record.acls, *record.pattern_permissions]


async def opened():
    store = EmbeddedStore.open(None)
    made = Site(store.open_session())
    await made.tenants.create_tenant("shop")
    await NamespaceRepository(made.store).create(NamespaceRecord("shop", "sales"))
    yield made
    await made.store.close()
    await store.close()


shop = pytest.fixture(opened, name="shop")
peer = pytest.fixture(opened, name="peer")
each_kind = pytest.mark.parametrize("kind", KINDS)


# --- deleting a user


@each_kind
@pytest.mark.parametrize(("home", "name"), [("", "alice"), *(("shop", one) for one in NAMES)])
async def test_a_later_user_of_the_same_name_has_no_rights(shop, kind, home, name):
    await shop.give(kind, "bob")
    others = await shop.stored()
    await shop.create(home)
    await shop.give(kind, name)
    assert await shop.publishes(HOMES[home])

    await shop.users.delete(home, "alice")
    await shop.create(home)

    assert not await shop.publishers()
    assert await shop.stored() == others


async def test_denials_outlast_their_user(shop):
    await shop.create("shop")
    denial = Acl("User:shop/alice", "write", "topic", "orders", permission="deny")
    await shop.acls.create(SALES, [denial, replace(denial, permission="allow")])
    await shop.users.delete("shop", "alice")
    assert await shop.acls.list(SALES, AclFilter()) == (denial,)


async def test_deleting_a_missing_user_leaves_the_rights_of_a_token(shop):
    await shop.give("grant", "alice")
    for home in HOMES:
        with pytest.raises(ResourceNotFound):
            await shop.users.delete(home, "alice")
    assert await shop.publishes("alice")


@pytest.mark.parametrize("home", HOMES)
@pytest.mark.parametrize("home_of_group", HOMES)
async def test_a_group_keeps_its_rights_when_a_user_of_its_name_goes(shop, home, home_of_group):
    await shop.create(home)
    await shop.create(home_of_group, "bob", "alice")
    await shop.give("grant", "alice")
    await shop.users.delete(home, "alice")
    assert await shop.publishes(HOMES[home_of_group])


async def test_an_interrupted_deletion_leaves_no_right_without_its_user(shop, monkeypatch):
    async def failing(writes, write, *arguments):
        if next(writes) == 0:
            raise ConnectionFailed("the broker has stopped")
        return await write(*arguments)

    for succeeding in range(3):
        await shop.create("shop")
        for kind in KINDS:
            await shop.give(kind, "alice")
        with monkeypatch.context() as patch:
            writes = count(-succeeding)
            for name in ("put", "delete"):
                patch.setattr(shop.store, name, partial(failing, writes, getattr(shop.store, name)))
            with pytest.raises(ConnectionFailed):
                await shop.users.delete("shop", "alice")
        assert await shop.users.list("shop") == ["alice"]
        await shop.users.delete("shop", "alice")
        assert not await shop.stored()


@each_kind
async def test_a_peer_loses_the_rights_too_and_does_not_send_them_back(shop, peer, kind):
    east, west = (SharedSettings(one.store, SystemClock()) for one in (shop, peer))

    async def exchange() -> None:
        for name in ("shop", SALES):
            theirs = await east.merge("east", name, await west.merge("west", name))
            await west.merge("west", name, theirs)

    await shop.create("shop")
    await shop.give(kind, "shop/alice")
    await exchange()
    assert await peer.publishes(ALICE)
    await shop.users.delete("shop", "alice")
    await exchange()
    assert not await shop.stored() and not await peer.stored()


async def test_a_user_without_its_last_scram_credential_still_owns_its_name_and_rights(shop):
    verifier = derive_verifier(SCRAM_SHA_256, 4096, b"s", "pw")
    await shop.users.set_verifier("shop", "alice", verifier)
    await shop.give("acl", "alice")
    await shop.users.delete_verifier("shop", "alice", SCRAM_SHA_256)
    with pytest.raises(ResourceExists):
        await shop.users.create("shop", "alice", "another password")
    await shop.users.set_verifier("shop", "alice", verifier)
    assert await shop.publishes(ALICE)


# --- two users of one name


@each_kind
@pytest.mark.parametrize(("first", "second"), [("", "shop"), ("shop", "")])
@pytest.mark.parametrize("is_first_old", [False, True])
async def test_a_new_user_gets_no_right_of_its_namesake(shop, kind, first, second, is_first_old):
    await (shop.add_user if is_first_old else shop.create)(first, "alice")
    await shop.give(kind, "alice")
    await shop.create(second)
    assert await shop.publishers() == {HOMES[first]}
    await shop.users.delete(second, "alice")
    assert await shop.publishes(HOMES[first])


@each_kind
@pytest.mark.parametrize("home", HOMES)
async def test_a_right_is_given_to_one_of_two_users_and_ends_with_it(shop, kind, home):
    for one in HOMES:
        await shop.create(one)
    await shop.give(kind, HOMES[home])
    assert await shop.publishers() == {HOMES[home]}
    await shop.users.delete(home, "alice")
    assert not await shop.publishers()


async def test_a_denial_of_the_plain_name_holds_for_both_users(shop):
    await shop.create("shop")
    await shop.give("acl", "*")
    await shop.acls.create(SALES, [Acl("User:alice", "all", "topic", "*", permission="deny")])
    await shop.create("")
    assert not await shop.publishers()


async def test_a_tenants_user_keeps_what_it_had_under_two_names(shop):
    await shop.create("shop")
    await shop.store_as_given(
        grants=(
            Grant("alice", ("produce", "consume"), "", "ab"),
            Grant(ALICE, ("consume",), "", "a"),
        ),
        pattern_permissions=(PatternPermission("alice", "c"), PatternPermission(ALICE, read="r")),
    )
    await shop.create("")
    assert await shop.stored() == [
        Grant(ALICE, ("produce", "consume"), "", "a"),
        PatternPermission(ALICE, "c", "", "r"),
    ]


async def test_a_user_of_the_cluster_is_refused_if_it_would_take_a_right(shop):
    await shop.create("shop")
    await shop.give("administrator", "alice")
    await shop.store_as_given(
        grants=(Grant("alice", ("consume",), "", "a"), Grant(ALICE, ("consume",), "", "b"))
    )
    before = await shop.stored()
    with pytest.raises(InvalidArgument, match="under one name"):
        await shop.create("")
    assert (await shop.stored(), await shop.users.list("")) == (before, [])


@each_kind
@pytest.mark.parametrize(("deleted", "other"), [("", "shop"), ("shop", "")])
async def test_users_of_0_6_share_a_right_until_one_is_created_again(shop, kind, deleted, other):
    for home in HOMES:
        await shop.add_user(home, "alice")
        await shop.users.set_groups(home, "alice", ["fleet"])
    await shop.give(kind, "alice")
    assert await shop.publishers() == {*HOMES.values()}
    await shop.users.delete(deleted, "alice")
    await shop.create(deleted)
    assert await shop.publishers() == {HOMES[other]}


# --- rights without an effect


@pytest.mark.parametrize("name", ["tenant:bank/bob", "bank/bob", "bank/loans/bob"])
async def test_a_user_of_another_tenant_is_given_no_right(shop, name):
    await shop.tenants.create_tenant("bank")
    await shop.create("bank", "bob")
    for give in (
        *(partial(shop.give, kind, name) for kind in KINDS),
        partial(shop.grants.grant_all, SALES, [Permission(name, ("produce",))]),
        partial(shop.tenants.update_tenant, "shop", admin_roles=[name]),
        partial(shop.tenants.create_tenant, "mall", admin_roles=[name]),
    ):
        with pytest.raises(InvalidArgument, match="no rights in"):
            await give()
    assert not await shop.stored()


async def test_a_token_with_a_slash_gets_rights_and_a_stored_void_grant_can_be_revoked(shop):
    await shop.tenants.create_tenant("bank")
    await shop.store_as_given(grants=(Grant("tenant:bank/bob", ("produce",)),))
    await shop.give("grant", "bank/app")
    await shop.grants.revoke("tenant:bank/bob", namespace=SALES)
    assert await shop.stored() == [Grant("bank/app", ("produce",))]
