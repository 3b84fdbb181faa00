"""The records of bookies: their registrations, addresses and disk identities (cookies)."""

import builtins
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Annotated, Final

from magnetar.errors import AlreadyExists, NotFound
from magnetar.ids import NO_ENTRY_ID, BookieId, EntryId, LedgerId
from magnetar.runtime.network import Address
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.declarations import IfAbsent, Key, MayBeAbsent, Sparse, UnknownFields
from metadata.directory import Directory
from metadata.levels import FIRST_LEVEL, LEVEL
from metadata.records import encode_record
from metadata.registration import OptionalAddress, RegistrationCodec, Registrations, StoredAddress
from metadata.store import Cancel, MetadataStore, child_names

ANY_LEDGER: Final = LedgerId(-1)


@dataclass(frozen=True, slots=True)
class BookieDamage:
    """Entries that a bookie cannot serve. With `ANY_LEDGER`, it is unknown which ones."""

    cause: str
    ledger_id: LedgerId = ANY_LEDGER
    first_entry: EntryId = NO_ENTRY_ID
    last_entry: EntryId = NO_ENTRY_ID


@dataclass(frozen=True, slots=True)
class BookieRegistration:
    """The registration of a running bookie.

    `incarnation` is an id that changes at each restart. `level` is the newest format version that
    the bookie can read. `takes_state` is true if the bookie is read-only for messages, but still
    has space to store consumers' acknowledgements.
    """

    bookie_id: Annotated[BookieId, Key("id")]
    address: StoredAddress
    admin_address: OptionalAddress
    rack: MayBeAbsent[str] = ""
    read_only: bool = False
    incarnation: MayBeAbsent[str] = ""
    level: Annotated[int, IfAbsent(FIRST_LEVEL)] = LEVEL
    read_only_because: Sparse[str] = ""
    takes_state: Sparse[bool] = False
    unknown_fields: UnknownFields = field(default_factory=dict, repr=False, hash=False)
    limbo: Sparse[bool] = False
    """Whether the bookie has lost data that has not yet been copied back from other bookies."""
    free_bytes: Sparse[int] = 0
    """The approximate free space on the bookie's disk, or 0 if unknown."""
    total_bytes: Sparse[int] = 0
    """The size of the bookie's disk, or 0 if unknown."""
    stalling_turn_ms: Sparse[int] = 0
    """The longest turn of the bookie's event loop, while it has many long ones."""
    lost_after_ms: Sparse[int] = 0
    """How long it waits before it copies the entries of a bookie that is down, or 0 if unknown."""
    release: Sparse[str] = ""
    """The bookie's version. It is empty for a bookie that is too old."""
    damage: Sparse[tuple[BookieDamage, ...]] = ()


_BOOKIE: Final = RegistrationCodec("bookie", BookieRegistration)
encode_bookie: Final = _BOOKIE.encode
decode_bookie: Final = _BOOKIE.decode


class BookieRepository:
    """Stores the registrations, cookies and decommission requests of bookies."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._registrations = Registrations(store)

    async def register(self, registration: BookieRegistration) -> None:
        """Register the bookie until this metadata session ends, replacing any earlier registration.

        Register again in the new session after a session has expired.
        """
        await self._registrations.announce(
            paths.bookie(registration.bookie_id),
            lambda session_id: encode_bookie(registration, session_id),
        )

    async def update(self, registration: BookieRegistration) -> None:
        """Replace the bookie's registration, or create it if it is missing."""
        await self.register(registration)

    async def unregister(self, bookie_id: BookieId) -> None:
        """Remove the bookie's registration, if it exists."""
        await self._registrations.withdraw(paths.bookie(bookie_id))

    async def list(self) -> builtins.list[BookieRegistration]:
        """Return the running bookies, sorted by id."""
        values = await self._registrations.values(paths.BOOKIES)
        return sorted(map(decode_bookie, values.values()), key=lambda bookie: bookie.bookie_id)

    async def get_cookie(self, bookie_id: BookieId) -> tuple[bytes, int]:
        """Return the cookie that identifies a bookie's disks, and its version. Raises NotFound."""
        record = await self._store.get(paths.bookie_cookie(bookie_id))
        return record.value, record.version

    async def create_cookie(self, bookie_id: BookieId, cookie: bytes) -> int:
        """Store a bookie's first cookie. Raises AlreadyExists if this bookie id already has a
        cookie.
        """
        return await create_settled(self._store, paths.bookie_cookie(bookie_id), cookie)

    async def update_cookie(self, bookie_id: BookieId, cookie: bytes, version: int) -> int:
        """Replace a cookie, and return the new version. Raises BadVersion or NotFound."""
        path = paths.bookie_cookie(bookie_id)
        return await put_settled(self._store, path, cookie, version)

    async def known(self) -> tuple[BookieId, ...]:
        """Return the sorted ids of all bookies that have a cookie, whether they run or not."""
        return await self._ids_in(paths.BOOKIE_COOKIES)

    async def leaving(self) -> tuple[BookieId, ...]:
        """Return the sorted ids of the bookies that are being decommissioned."""
        return await self._ids_in(paths.LEAVING_BOOKIES)

    async def begin_leaving(self, bookie_id: BookieId) -> None:
        """Start decommissioning a bookie. The bookie gets no new entries, and its data is copied to
        other bookies.
        """
        with suppress(AlreadyExists):
            await create_settled(self._store, paths.leaving_bookie(bookie_id), encode_record({}))

    async def cancel_leaving(self, bookie_id: BookieId) -> None:
        """Stop decommissioning a bookie. Copies that were already moved are not moved back."""
        with suppress(NotFound):
            await delete_settled(self._store, paths.leaving_bookie(bookie_id))

    async def forget(self, bookie_id: BookieId) -> None:
        """Delete all records of a bookie. The bookie must be stopped, and no ledger may still use
        it.
        """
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
        """Return the raw registrations, which `BookieDirectory` watches."""
        return self._registrations


class BookieDirectory:
    """A cached view of the running bookies.

    It keeps its last state while the store is unreachable.
    """

    def __init__(self, repository: BookieRepository) -> None:
        self._view: Directory[BookieRegistration] = Directory(
            repository.registrations(), paths.BOOKIES, decode_bookie
        )

    async def start(self) -> None:
        """Load the list of running bookies, and keep it up to date. Raises the store's error if the
        first read fails.
        """
        await self._view.start()

    async def stop(self) -> None:
        await self._view.stop()

    def all(self) -> tuple[BookieRegistration, ...]:
        """Return all running bookies, sorted by id."""
        return self._view.all()

    def writable(self, *, state: bool = False) -> tuple[BookieRegistration, ...]:
        """Return the bookies that accept entries, sorted by id.

        Pass `state=True` for a ledger that stores acknowledgements. Bookies reserve space for such
        ledgers, so the result may then include bookies that are read-only for messages.
        """
        return tuple(
            bookie
            for bookie in self._view.all()
            if not bookie.read_only or (state and bookie.takes_state)
        )

    def why_read_only(self) -> str:
        """Return a message that says why bookies are read-only and what an operator can do.

        The message is empty if all bookies are writable.
        """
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
        """Return the bookie's address, or None if it is not registered."""
        registration = self.get(bookie_id)
        return None if registration is None else registration.address

    def on_change(self, callback: Callable[[], None]) -> Cancel:
        """Call `callback` after each change to the cached registrations of bookies."""
        return self._view.on_change(callback)
