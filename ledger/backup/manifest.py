"""The two objects that describe a backup, without I/O.

The *summary* is a small JSON record. It is written last, so a backup exists once it has one. It has
the size and SHA-256 of the *manifest*, which is gzip with one JSON array per line:

    ["node", PATH, VALUE]
    ["ledger", ID, TOPIC, ENTRIES, PROPERTIES, [[NAME, BYTES], ...], WHY IT IS LOST]
"""

import json
import zlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, Final, NamedTuple

from magnetar.errors import InvalidFrame
from magnetar.ids import EntryId, LedgerId
from metadata.records import RecordCodec, decode_record, encode_record

_GZIP: Final = 31
_ANY_BYTES: Final = "surrogateescape"
DAMAGE_SUFFIX: Final = ".damaged"
PART_BYTES: Final = 256 << 10


class Segment(NamedTuple):
    """An object with consecutive entries of a ledger. Its name is FIRST-END-RANDOM."""

    name: str
    size_bytes: int

    @property
    def entries(self) -> range:
        """The ids of its entries. It is empty if the name is not that of a finished segment."""
        match self.name.split("-"):
            case [first, end, random] if first.isdecimal() and end.isdecimal() and random.isalnum():
                return range(int(first), int(end))
        return range(0)

    @property
    def first_entry(self) -> EntryId:
        return EntryId(self.entries.start)

    @property
    def damage_mark(self) -> Segment:
        """The empty object beside this one, which says that a verification has found damage."""
        return Segment(self.name + DAMAGE_SUFFIX, 0)


@dataclass(frozen=True, slots=True)
class BackedUpLedger:
    """A ledger up to the backup's moment. Its segments follow each other from entry 0."""

    ledger_id: LedgerId
    topic: str
    entries: int = 0
    properties: tuple[tuple[str, str], ...] = ()
    segments: tuple[Segment, ...] = ()
    lost: str = ""
    """Why the cluster could not read the ledger, which the backup therefore lacks."""

    @property
    def size_bytes(self) -> int:
        return sum(segment.size_bytes for segment in self.segments)


@dataclass(frozen=True, slots=True)
class Manifest:
    """What a backup contains."""

    nodes: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    ledgers: tuple[BackedUpLedger, ...] = ()


@dataclass(frozen=True, slots=True)
class Summary:
    """A complete backup. `series` is the folder that it shares with its cluster's other backups."""

    backup_id: str
    series: str
    number: int
    """Its place in the series. Clocks of brokers can differ, so this decides which is newest."""
    moment_ms: int
    level: int
    next_ledger_id: int
    topics: int
    ledgers: int
    lost_ledgers: int
    size_bytes: int
    uploaded_bytes: int
    manifest_bytes: int
    manifest_sha256: str


_SUMMARY: Final = RecordCodec("backup summary", Summary)


def encode_summary(summary: Summary) -> bytes:
    values = _SUMMARY.to_fields(summary)
    return encode_record(values | {"sha256": _checksum(values)})


def decode_summary(value: bytes) -> Summary:
    """Decode a summary. Raises InvalidFrame if it is damaged, and NotSupported if it is newer."""
    values = decode_record("backup summary", value)
    if values.pop("sha256", None) != _checksum(values):
        raise InvalidFrame("the summary of the backup fails its checksum")
    return _SUMMARY.from_fields(values)


def _checksum(values: Mapping[str, Any]) -> str:
    return sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()


def encode_manifest(manifest: Manifest) -> Iterator[bytes]:
    """Yield the manifest in parts, each after a bounded amount of work. A part can be empty."""
    packer, lines, size_bytes = zlib.compressobj(1, wbits=_GZIP), [], 0
    for item in _items(manifest):
        lines.append(json.dumps(item, separators=(",", ":")).encode() + b"\n")
        if (size_bytes := size_bytes + len(lines[-1])) >= PART_BYTES:
            yield packer.compress(b"".join(lines))
            lines, size_bytes = [], 0
    yield packer.compress(b"".join(lines)) + packer.flush()


def _items(manifest: Manifest) -> Iterator[list[object]]:
    for path, value in manifest.nodes.items():
        yield ["node", path, value.decode(errors=_ANY_BYTES)]
    for ledger in manifest.ledgers:
        properties = dict(ledger.properties)
        yield [
            "ledger",
            ledger.ledger_id,
            ledger.topic,
            ledger.entries,
            properties,
            ledger.segments,
            ledger.lost,
        ]


class ManifestDecoder:
    """Decodes a manifest part by part. Check its checksum first. Raises InvalidFrame."""

    def __init__(self) -> None:
        self._unpacker = zlib.decompressobj(_GZIP)
        self._rest = b""
        self._nodes: dict[str, bytes] = {}
        self._ledgers: list[BackedUpLedger] = []

    def add(self, part: bytes) -> None:
        try:
            *lines, self._rest = (self._rest + self._unpacker.decompress(part)).split(b"\n")
            for line in lines:
                self._add_item(json.loads(line))
        except (TypeError, ValueError, zlib.error) as error:
            raise InvalidFrame(f"the manifest of the backup is malformed: {error}") from error

    def finish(self) -> Manifest:
        if self._rest or not self._unpacker.eof:
            raise InvalidFrame("the manifest of the backup is incomplete")
        return Manifest(self._nodes, tuple(self._ledgers))

    def _add_item(self, item: Any) -> None:
        match item:
            case ["node", str(path), str(value)]:
                self._nodes[path] = value.encode(errors=_ANY_BYTES)
            case ["ledger", int(id_), str(topic), int(entries), dict(use), list(parts), str(lost)]:
                segments = tuple(Segment(str(name), int(size)) for name, size in parts)
                ends = [0, *(segment.entries.stop for segment in segments)]
                if [*(segment.first_entry for segment in segments), entries] != ends:
                    raise ValueError(f"the segments of ledger {id_} do not have all its entries")
                properties = tuple(sorted(use.items()))
                self._ledgers.append(
                    BackedUpLedger(LedgerId(id_), topic, entries, properties, segments, lost)
                )
            case _:
                raise ValueError(f"unknown item {item!r:.100}")
