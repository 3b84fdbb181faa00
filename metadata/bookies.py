"""Bookies: which are alive, their addresses, and the identity of their disks."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from magnetar.errors import AlreadyExists, InvalidFrame, NotFound
from magnetar.ids import BookieId
from magnetar.runtime.network import Address
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.directory import Directory
from metadata.levels import FIRST_LEVEL, LEVEL, level_field
from metadata.records import RecordReader, encode_record
from metadata.registration import Registrations
from metadata.store import Cancel, MetadataStore, child_names


@dataclass(frozen=True, slots=True)
class BookieRegistration:
    """A live bookie as it registers itself.

    `incarnation` distinguishes its runs, and `level` says which formats it reads. A read-only
    bookie says why, and whether it still has space for the state of topics.
    """

    bookie_id: BookieId
    address: Address
    admin_address: Address | None
    rack: str = ""
    read_only: bool = False
    incarnation: str = ""
    level: int = LEVEL
    read_only_because: str = ""
    takes_state: bool = False
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)
    limbo: bool = False
    """It has lost data, which is not restored yet."""
    free_bytes: int = 0
    """Approximate free space of its disk; 0: unknown."""


def encode_bookie(registration: BookieRegistration, session_id: int) -> bytes:
    """The stored form of a registration made by this session."""
    return encode_record(
        {
            "id": registration.bookie_id,
            "address": _unbracketed(registration.address),
            "admin_address": _text_of(registration.admin_address),
            "rack": registration.rack,
            "read_only": registration.read_only,
            "incarnation": registration.incarnation,
            "session": f"{session_id:x}",
            **level_field(registration.level),
            **_read_only_fields(registration),
            **({"limbo": True} if registration.limbo else {}),
            **({"free_bytes": registration.free_bytes} if registration.free_bytes else {}),
        },
        registration.unknown_fields,
    )


def decode_bookie(value: bytes) -> BookieRegistration:
    """Raises InvalidFrame for a malformed record, NotSupported for a newer format."""
    reader = RecordReader("bookie", value)
    reader.take("session")
    return BookieRegistration(
        BookieId(reader.text("id")),
        address_of(reader.text("address")),
        optional_address_of(reader.text("admin_address", "")),
        reader.text("rack", ""),
        reader.flag("read_only"),
        reader.text("incarnation", ""),
        reader.number("level", FIRST_LEVEL),
        reader.text("read_only_because", ""),
        reader.flag("takes_state"),
        limbo=reader.flag("limbo"),
        free_bytes=reader.number("free_bytes", 0),
        unknown_fields=reader.rest(),
    )


def _read_only_fields(registration: BookieRegistration) -> dict[str, str | bool]:
    """Fields that release 0.1.0 does not have; empty for a writable bookie."""
    fields: dict[str, str | bool] = {}
    if registration.read_only_because:
        fields["read_only_because"] = registration.read_only_because
    if registration.takes_state:
        fields["takes_state"] = True
    return fields


def _unbracketed(address: Address) -> str:
    """The stored address. Release 0.1.0, which may run at the same time, expects brackets around
    IPv6 addresses of brokers and clients, but not of bookies."""
    return f"{address.host}:{address.port}"


def _text_of(address: Address | None) -> str:
    return "" if address is None else str(address)


def address_of(text: str) -> Address:
    """Raises InvalidFrame unless it is host:port."""
    try:
        return Address.parse(text)
    except ValueError as error:
        raise InvalidFrame(f"a stored record holds {error}") from error


def optional_address_of(text: str) -> Address | None:
    """Like `address_of`; None for empty text."""
    return address_of(text) if text else None


class BookieRepository:
    """Registrations (ephemeral), cookies and decisions of operators about bookies."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._registrations = Registrations(store)

    async def register(self, registration: BookieRegistration) -> None:
        """Register the bookie until this session ends, replacing any earlier registration. Call it
        again after LOST and CONNECTED."""
        await self._registrations.announce(
            paths.bookie(registration.bookie_id),
            lambda session_id: encode_bookie(registration, session_id),
        )

    async def update(self, registration: BookieRegistration) -> None:
        """Change the registration, for example `read_only`; registers the bookie if necessary."""
        await self.register(registration)

    async def unregister(self, bookie_id: BookieId) -> None:
        """Remove the registration; it may be absent already."""
        await self._registrations.withdraw(paths.bookie(bookie_id))

    async def list(self) -> list[BookieRegistration]:
        """The live bookies, sorted by id."""
        values = await self._registrations.values(paths.BOOKIES)
        return sorted(map(decode_bookie, values.values()), key=lambda bookie: bookie.bookie_id)

    async def get_cookie(self, bookie_id: BookieId) -> tuple[bytes, int]:
        """The identity of the bookie's disks, and its version. Raises NotFound."""
        record = await self._store.get(paths.bookie_cookie(bookie_id))
        return record.value, record.version

    async def create_cookie(self, bookie_id: BookieId, cookie: bytes) -> int:
        """Store it. Raises AlreadyExists: another disk has this bookie's id."""
        return await create_settled(self._store, paths.bookie_cookie(bookie_id), cookie)

    async def update_cookie(self, bookie_id: BookieId, cookie: bytes, version: int) -> int:
        """Raises BadVersion, NotFound."""
        path = paths.bookie_cookie(bookie_id)
        return await put_settled(self._store, path, cookie, version)

    async def known(self) -> tuple[BookieId, ...]:
        """All bookies that ever joined, alive or not, sorted."""
        return await self._ids_in(paths.BOOKIE_COOKIES)

    async def leaving(self) -> tuple[BookieId, ...]:
        """The bookies that are being decommissioned, sorted."""
        return await self._ids_in(paths.LEAVING_BOOKIES)

    async def begin_leaving(self, bookie_id: BookieId) -> None:
        """Have the bookie take no more entries, and its copies moved to others."""
        with suppress(AlreadyExists):
            await create_settled(self._store, paths.leaving_bookie(bookie_id), encode_record({}))

    async def cancel_leaving(self, bookie_id: BookieId) -> None:
        """Undo `begin_leaving`; copies that were moved stay where they are."""
        with suppress(NotFound):
            await delete_settled(self._store, paths.leaving_bookie(bookie_id))

    async def forget(self, bookie_id: BookieId) -> None:
        """Delete all records of a stopped bookie that no ledger names."""
        for path in (
            paths.bookie_cookie,
            paths.bookie_mark,
            paths.bookie_report,
            paths.leaving_bookie,
        ):
            with suppress(NotFound):
                await delete_settled(self._store, path(bookie_id))

    async def _ids_in(self, folder: str) -> tuple[BookieId, ...]:
        names = await child_names(self._store, folder)
        return tuple(sorted(BookieId(paths.decode_name(name)) for name in names))

    def directory(self) -> BookieDirectory:
        return BookieDirectory(self)

    def registrations(self) -> Registrations:
        """The encoded registrations, for the directory."""
        return self._registrations


class BookieDirectory:
    """A live view of the bookies. While the metadata service does not answer, the last view
    stays."""

    def __init__(self, repository: BookieRepository) -> None:
        self._view: Directory[BookieRegistration] = Directory(
            repository.registrations(), paths.BOOKIES, decode_bookie
        )

    async def start(self) -> None:
        """Read the first view, then follow changes. Raises the errors of reading."""
        await self._view.start()

    async def stop(self) -> None:
        await self._view.stop()

    def all(self) -> tuple[BookieRegistration, ...]:
        """All live bookies, sorted by id."""
        return self._view.all()

    def writable(self, *, state: bool = False) -> tuple[BookieRegistration, ...]:
        """Those that accept entries, or the `state` of topics, sorted by id."""
        return tuple(
            bookie
            for bookie in self._view.all()
            if not bookie.read_only or (state and bookie.takes_state)
        )

    def why_read_only(self) -> str:
        """Why bookies do not accept entries, and what to do; empty when all accept them."""
        reasons = [
            f"bookie {bookie.bookie_id} is read-only: {bookie.read_only_because or 'it is full'}"
            for bookie in self._view.all()
            if bookie.read_only
        ]
        if not reasons:
            return ""
        return "; ".join([*reasons, "consume or delete messages, or add disk space or bookies"])

    def get(self, bookie_id: BookieId) -> BookieRegistration | None:
        return self._view.get(paths.encode_name(bookie_id))

    def address(self, bookie_id: BookieId) -> Address | None:
        """The bookie's address, or None when it is not registered."""
        registration = self.get(bookie_id)
        return None if registration is None else registration.address

    def on_change(self, callback: Callable[[], None]) -> Cancel:
        """Call back after each change of the view."""
        return self._view.on_change(callback)
