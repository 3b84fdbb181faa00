"""Stores and caches the limits of whole tenants.

The limits are a field of the tenant's record, so they end with the tenant. That field is not
shared with peer clusters.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import fields, replace
from functools import partial
from itertools import batched
from typing import Final

from magnetar.abridge import quoted
from magnetar.admin.values import TenantLimits
from magnetar.errors import InvalidArgument, InvalidFrame, MagnetarError, NotFound, NotSupported
from magnetar.runtime.clock import Clock
from magnetar.topic import check_name
from metadata.store import Cancel, MetadataStore
from metadata.tenants import TenantRecord, TenantRepository
from tenants.administration import change_in_order, tenant_not_found

__all__ = ["NAMES", "NO_LIMITS", "TenantLimitAdministration", "TenantLimits", "TenantLimitsCache"]

NAMES: Final = tuple(one.name for one in fields(TenantLimits))
NO_LIMITS: Final = TenantLimits()
MAX_VALUE: Final = (1 << 63) - 1
MAX_CONCURRENT_READS: Final = 100
RETRY_S: Final = 1.0

_log = logging.getLogger(__name__)


def limits_of(record: TenantRecord) -> TenantLimits:
    """Return the limits in a tenant's record, without those that a later release has added."""
    return TenantLimits(**{name: value for name, value in record.limits.items() if name in NAMES})


class TenantLimitAdministration:
    """Reads and changes the limits of tenants.

    All methods raise ResourceNotFound.
    """

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._tenants = TenantRepository(store)

    async def get(self, tenant: str) -> TenantLimits:
        check_name(tenant, "tenant")
        try:
            return limits_of((await self._tenants.get(tenant))[0])
        except NotFound:
            raise tenant_not_found(tenant) from None

    async def set(self, tenant: str, changes: Mapping[str, int]) -> TenantLimits:
        """Change the named limits, and return all limits. The value 0 removes a limit.

        Raises InvalidArgument.
        """
        check_name(tenant, "tenant")
        for name, value in changes.items():
            check_limit(name, value)

        async def attempt() -> TenantLimits:
            try:
                record, version = await self._tenants.get(tenant)
                merged = {**record.limits, **changes}
                changed = replace(record, limits={k: v for k, v in merged.items() if v})
                if changed != record:
                    await self._tenants.update(changed, version)
            except NotFound:
                raise tenant_not_found(tenant) from None
            return limits_of(changed)

        return await change_in_order(self._store, attempt, f"tenant {tenant}")


def check_limit(name: str, value: object) -> int:
    """Return the value of a limit. Raises InvalidArgument."""
    if name not in NAMES:
        raise InvalidArgument(f"unknown limit {quoted(name)}; use one of {', '.join(NAMES)}")
    if type(value) is not int or not 0 <= value <= MAX_VALUE:
        raise InvalidArgument(
            f"invalid {name} {quoted(str(value))}; use a positive whole number, or 0 for no limit"
        )
    return value


class TenantLimitsCache:
    """The limits of all tenants, kept up to date by watches.

    Call `refresh` once to load them, and then `run`. While the store is unavailable, the cached
    limits stay in use.
    """

    def __init__(self, store: MetadataStore, clock: Clock) -> None:
        self._tenants = TenantRepository(store)
        self._clock = clock
        self.limited: dict[str, TenantLimits] = {}
        """The limits of the tenants that have any."""
        self._watches: dict[str, Cancel] = {}
        self._stale: set[str] = set()
        self._is_list_stale = True
        self._changed = asyncio.Event()
        self._reading = asyncio.Lock()
        self._callbacks: list[Callable[[str], None]] = []

    def of(self, tenant: str) -> TenantLimits:
        """Return a tenant's limits, without I/O. An unknown tenant has none."""
        return self.limited.get(tenant, NO_LIMITS)

    def on_change(self, callback: Callable[[str], None]) -> None:
        """Call `callback` with the name of each tenant whose limits have changed."""
        self._callbacks.append(callback)

    async def refresh(self, tenant: str = "") -> None:
        """Read the records that have changed, and that of `tenant`. Raises MetadataError."""
        async with self._reading:
            if self._is_list_stale:
                await self._read_list()
            if tenant:
                self._watch(tenant)
                self._stale.add(tenant)
            stale = sorted(self._stale)
            for some in batched(stale, MAX_CONCURRENT_READS, strict=False):
                reads = map(self._read, some)
                for outcome in await asyncio.gather(*reads, return_exceptions=True):
                    if outcome is not None:
                        raise outcome

    async def run(self) -> None:
        """Follow changes until cancelled."""
        cancel = self._tenants.watch_list(self._list_changed)
        self._is_list_stale = True
        try:
            while True:
                self._changed.clear()
                try:
                    await self.refresh()
                except MagnetarError as error:
                    _log.debug("the limits of tenants could not be read: %s", error)
                    await self._clock.sleep(RETRY_S)
                else:
                    await self._changed.wait()
        finally:
            cancel()
            while self._watches:
                self._watches.popitem()[1]()

    async def _read_list(self) -> None:
        self._is_list_stale = False
        try:
            names = {*await self._tenants.list()}
        except BaseException:
            self._is_list_stale = True
            raise
        for name in sorted(self._watches.keys() - names):
            self._watches.pop(name)()
            self._stale.discard(name)
            self._store(name, NO_LIMITS)
        for name in sorted(names):
            self._watch(name)

    def _watch(self, tenant: str) -> None:
        if tenant not in self._watches:
            self._watches[tenant] = self._tenants.watch(tenant, partial(self._mark_stale, tenant))
            self._stale.add(tenant)

    async def _read(self, tenant: str) -> None:
        self._stale.discard(tenant)
        try:
            self._store(tenant, limits_of((await self._tenants.get(tenant))[0]))
        except NotFound:
            self._store(tenant, NO_LIMITS)
        except (InvalidFrame, NotSupported) as error:
            _log.warning("the limits of tenant %s could not be read: %s", tenant, error)
        except BaseException:
            self._stale.add(tenant)
            raise

    def _store(self, tenant: str, limits: TenantLimits) -> None:
        if limits == self.of(tenant):
            return
        if limits == NO_LIMITS:
            del self.limited[tenant]
        else:
            self.limited[tenant] = limits
        for callback in self._callbacks:
            callback(tenant)

    def _mark_stale(self, tenant: str) -> None:
        self._stale.add(tenant)
        self._changed.set()

    def _list_changed(self) -> None:
        self._is_list_stale = True
        self._changed.set()
