"""The replication backlog that each broker reports, for tools that read only the metadata."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from magnetar.errors import NotFound
from magnetar.ids import BrokerId
from metadata import paths
from metadata.records import RecordCodec
from metadata.store import MetadataStore, child_names


@dataclass(frozen=True, slots=True)
class PeerLag:
    """The geo-replication backlog for one peer cluster, summed over topics.

    `age_s` is the age of the oldest backlog. `waiting` says why the most delayed of the stalled
    topics is stalled. It is empty if no topic is stalled.
    """

    peer: str
    messages: int
    size_bytes: int
    acknowledgements: int
    age_s: int
    waiting: str


def by_peer(lags: Sequence[PeerLag]) -> list[PeerLag]:
    summed = []
    for peer in sorted({lag.peer for lag in lags}):
        parts = sorted((lag for lag in lags if lag.peer == peer), key=lambda lag: -lag.age_s)
        summed.append(
            PeerLag(
                peer,
                sum(lag.messages for lag in parts),
                sum(lag.size_bytes for lag in parts),
                sum(lag.acknowledgements for lag in parts),
                parts[0].age_s,
                next((lag.waiting for lag in parts if lag.waiting), ""),
            )
        )
    return summed


@dataclass(frozen=True, slots=True)
class _Report:
    peers: list[PeerLag]


_REPORT: Final = RecordCodec("replication lag", _Report)


def encode_lags(lags: Sequence[PeerLag]) -> bytes:
    return _REPORT.encode(_Report([*lags]))


def decode_lags(value: bytes) -> list[PeerLag]:
    """Decode a broker's report. Raises InvalidFrame, or NotSupported if its format is newer."""
    return _REPORT.decode(value).peers


class LagReports:
    """Stores each broker's report in an ephemeral node, which ends with the broker's session."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def write(self, broker_id: BrokerId, lags: Sequence[PeerLag]) -> None:
        path, value = paths.replication_lag(broker_id), encode_lags(lags)
        try:
            stored = await self._store.get(path)
        except NotFound:
            await self._store.create(path, value, ephemeral=True)
        else:
            if stored.value != value:
                await self._store.put(path, value, stored.version)

    async def read(self) -> list[PeerLag]:
        """Return the backlog for each peer, summed over all brokers."""
        lags: list[PeerLag] = []
        for name in await child_names(self._store, paths.REPLICATION_LAG):
            with suppress(NotFound):
                path = paths.replication_lag(BrokerId(paths.decode_name(name)))
                lags += decode_lags((await self._store.get(path)).value)
        return by_peer(lags)
