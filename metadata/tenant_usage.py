"""What each broker reports about the tenants that have limits."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from magnetar.errors import NotFound
from magnetar.ids import BrokerId
from metadata import paths
from metadata.batching import in_batches
from metadata.declarations import Sparse
from metadata.polled_nodes import PolledFolders, PolledNodes
from metadata.records import RecordCodec
from metadata.store import MetadataStore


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
    lacks_topics: Sparse[bool] = False
    """Whether the sizes of some topics of its inventory are not known yet."""


UsageReport = Mapping[str, BrokerUsage]
"""A broker's report, by tenant."""


@dataclass(frozen=True, slots=True)
class _Report:
    tenants: UsageReport


_REPORT: Final = RecordCodec("usage of tenants", _Report)


def encode_usage(report: UsageReport) -> bytes:
    return _REPORT.encode(_Report(report))


def decode_usage(value: bytes) -> UsageReport:
    """Decode a broker's report. Raises InvalidFrame, or NotSupported if its format is newer."""
    return _REPORT.decode(value).tenants


class _Stored(NamedTuple):
    report: UsageReport
    version: int


class UsageReports:
    """Stores each broker's report in an ephemeral node, which ends with the broker's session."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._folders = PolledFolders(store)
        self._reports = PolledNodes(store, self._read)

    async def write(self, broker_id: BrokerId, report: UsageReport) -> None:
        """Store a broker's report, unless it is unchanged."""
        path = paths.tenant_usage(broker_id)
        stored = await self._reports.get(path)
        if stored is not None and stored.report == report:
            return
        self._reports.forget(path)
        if stored is None:
            await self._store.create(path, encode_usage(report), ephemeral=True)
        else:
            await self._store.put(path, encode_usage(report), stored.version)

    async def of_others(self, broker_id: BrokerId) -> list[UsageReport]:
        """Return the reports of all brokers but this one. Unchanged reports come from a cache."""
        names = map(paths.decode_name, await self._folders.children(paths.TENANT_USAGE))
        others = [paths.tenant_usage(BrokerId(name)) for name in names if name != broker_id]
        return [
            stored.report async for _, stored in in_batches(self._reports.get, others) if stored
        ]

    def clear_cache(self) -> None:
        """Cancel the watches on the reports."""
        self._folders.clear()
        self._reports.clear()

    async def _read(self, path: str) -> _Stored | None:
        with suppress(NotFound):
            record = await self._store.get(path)
            return _Stored(decode_usage(record.value), record.version)
        return None
