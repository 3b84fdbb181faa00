"""What each broker reports about the tenants that have limits."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from magnetar.errors import NotFound
from magnetar.ids import BrokerId
from metadata import paths
from metadata.records import Json, RecordReader, encode_record
from metadata.store import MetadataStore, child_names


@dataclass(frozen=True, slots=True)
class BrokerUsage:
    """One broker's part of a tenant's usage."""

    storage_bytes: int = 0
    memory_topics: int = 0
    rates: tuple[int, ...] = ()
    """The messages and bytes per second that it publishes, and those that it dispatches. It is
    empty if the broker has no topic of the tenant.
    """
    throttled: tuple[int, ...] = ()
    """The indexes of the rates of which it uses its whole share."""


UsageReport = Mapping[str, BrokerUsage]
"""A broker's report, by tenant."""


def encode_usage(report: UsageReport) -> bytes:
    tenants: dict[str, Json] = {
        tenant: {
            "storage_bytes": one.storage_bytes,
            "memory_topics": one.memory_topics,
            "rates": [*one.rates],
            "throttled": [*one.throttled],
        }
        for tenant, one in report.items()
    }
    return encode_record({"tenants": tenants})


def decode_usage(value: bytes) -> UsageReport:
    """Decode a broker's report. Raises InvalidFrame, or NotSupported if its format is newer."""
    tenants = RecordReader("usage of tenants", value).mapping("tenants")
    return {tenant: _usage(fields) for tenant, fields in tenants.items()}


def _usage(fields: Any) -> BrokerUsage:
    reader = RecordReader.nested("usage of a tenant", fields)
    return BrokerUsage(
        reader.number("storage_bytes"),
        reader.number("memory_topics"),
        reader.numbers("rates"),
        reader.numbers("throttled"),
    )


class UsageReports:
    """Stores each broker's report in an ephemeral node, which ends with the broker's session."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def write(self, broker_id: BrokerId, report: UsageReport) -> None:
        """Store a broker's report, unless it is unchanged."""
        path, value = paths.tenant_usage(broker_id), encode_usage(report)
        try:
            stored = await self._store.get(path)
        except NotFound:
            await self._store.create(path, value, ephemeral=True)
        else:
            if stored.value != value:
                await self._store.put(path, value, stored.version)

    async def of_others(self, broker_id: BrokerId) -> list[UsageReport]:
        """Return the reports of all brokers but this one."""

        async def read(other: str) -> UsageReport:
            with suppress(NotFound):
                path = paths.tenant_usage(BrokerId(other))
                return decode_usage((await self._store.get(path)).value)
            return {}

        names = map(paths.decode_name, await child_names(self._store, paths.TENANT_USAGE))
        return await asyncio.gather(*(read(name) for name in names if name != broker_id))
