"""The stored limits of tenants, and their cache."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from magnetar.errors import InvalidArgument, ResourceNotFound
from magnetar.runtime.clock import SystemClock
from metadata.embedded.store import EmbeddedSession, EmbeddedStore
from metadata.tenants import TenantRecord, TenantRepository
from tenants.administration import TenantAdministration
from tenants.shared_settings import SharedSettings
from tenants.tenant_limits import (
    NO_LIMITS,
    TenantLimitAdministration,
    TenantLimits,
    TenantLimitsCache,
)


@pytest.fixture
async def session() -> AsyncIterator[EmbeddedSession]:
    store = EmbeddedStore.open(None)
    opened = store.open_session()
    await TenantRepository(opened).create(TenantRecord("shop"))
    yield opened
    await opened.close()
    await store.close()


@pytest.fixture
def limits(session: EmbeddedSession) -> TenantLimitAdministration:
    return TenantLimitAdministration(session)


async def test_a_change_keeps_the_other_limits(limits: TenantLimitAdministration) -> None:
    await limits.set("shop", {"max_topics": 3, "max_users": 4})

    changed = await limits.set("shop", {"max_topics": 0, "max_connections": 5})

    assert changed == await limits.get("shop") == TenantLimits(max_users=4, max_connections=5)


@pytest.mark.parametrize(
    "changes", [{"topics": 1}, {"max_topics": -1}, {"max_topics": True}, {"max_users": 1 << 63}]
)
async def test_an_invalid_limit_is_refused(
    limits: TenantLimitAdministration, changes: dict[str, Any]
) -> None:
    with pytest.raises(InvalidArgument):
        await limits.set("shop", changes)


async def test_limits_outlast_other_changes_and_end_with_the_tenant(
    session: EmbeddedSession, limits: TenantLimitAdministration
) -> None:
    tenants = TenantAdministration(session)
    await limits.set("shop", {"max_topics": 3})

    await tenants.update_tenant("shop", admin_roles=["boss"])
    shared = await SharedSettings(session, SystemClock()).merge("east", "shop")

    assert [one.key for one in shared] == ["admin_roles"]
    assert (await limits.get("shop")).max_topics == 3
    await tenants.delete_tenant("shop")
    with pytest.raises(ResourceNotFound):
        await limits.get("shop")
    await tenants.create_tenant("shop")
    assert await limits.get("shop") == NO_LIMITS


async def test_the_cache_follows_changes_creations_and_deletions(
    session: EmbeddedSession, limits: TenantLimitAdministration
) -> None:
    await limits.set("shop", {"max_topics": 3})
    cache, changes = TenantLimitsCache(session, SystemClock()), asyncio.Queue[str]()
    await cache.refresh()
    assert cache.of("shop").max_topics == 3
    cache.on_change(changes.put_nowait)
    running = asyncio.create_task(cache.run())

    async with asyncio.timeout(10):
        await limits.set("shop", {"max_topics": 4})
        assert (await changes.get(), cache.of("shop").max_topics) == ("shop", 4)
        await TenantAdministration(session).create_tenant("bank")
        await limits.set("bank", {"max_users": 1})
        assert (await changes.get(), cache.of("bank").max_users) == ("bank", 1)
        await TenantAdministration(session).delete_tenant("shop")
        assert (await changes.get(), cache.of("shop")) == ("shop", NO_LIMITS)

    running.cancel()
    await asyncio.wait([running])
