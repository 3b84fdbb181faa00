"""The replication backlog that each broker reports, for tools that read only the metadata."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

from magnetar.errors import NotFound
from magnetar.ids import BrokerId
from metadata import paths
from metadata.records import RecordReader, encode_record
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
    for peer in sorted({one.peer for one in lags}):
        parts = sorted((one for one in lags if one.peer == peer), key=lambda one: -one.age_s)
        summed.append(
            PeerLag(
                peer,
                sum(one.messages for one in parts),
                sum(one.size_bytes for one in parts),
                sum(one.acknowledgements for one in parts),
                parts[0].age_s,
                next((one.waiting for one in parts if one.waiting), ""),
            )
        )
    return summed


def encode_lags(lags: Sequence[PeerLag]) -> bytes:
    return encode_record({"peers": [asdict(one) for one in lags]})


def decode_lags(value: bytes) -> list[PeerLag]:
    """Decode a broker's report.

    Raises InvalidFrame if it is malformed, and NotSupported if its format is newer.
    """
    return [*map(_lag, RecordReader("replication lag", value).items("peers"))]


def _lag(fields: Any) -> PeerLag:
    reader = RecordReader.nested("lag of a peer", fields)
    return PeerLag(
        reader.text("peer"),
        reader.number("messages"),
        reader.number("size_bytes"),
        reader.number("acknowledgements"),
        reader.number("age_s"),
        reader.text("waiting"),
    )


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
        found: list[PeerLag] = []
        for name in await child_names(self._store, paths.REPLICATION_LAG):
            with suppress(NotFound):
                path = paths.replication_lag(BrokerId(paths.decode_name(name)))
                found += decode_lags((await self._store.get(path)).value)
        return by_peer(found)
