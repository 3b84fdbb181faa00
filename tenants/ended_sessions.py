"""Remembers the console's sessions that have ended, until their cookies expire."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from magnetar.errors import BadVersion, InvalidFrame, NotFound
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.ended_sessions import (
    EndedSessionsRecord,
    decode_ended_sessions,
    encode_ended_sessions,
)
from metadata.store import MetadataStore, child_names
from tenants.administration import change_in_order
from tenants.record_cache import RecordCache

SESSION_S: Final = 12 * 3_600
KEPT_S: Final = SESSION_S + 3_600
"""With a margin, because a broker with a slow clock would accept the cookie again."""
MAX_PER_ROLE: Final = 100
"""Beyond it, the role's older sessions all end. So no role can fill the store or affect another."""
MAX_CACHED: Final = 10_000
MAX_SWEPT: Final = 16
"""How many records of other roles a sign-out examines, to delete those that have expired."""


class Session(NamedTuple):
    id: str
    started_s: int


class EndedSessions:
    """The methods raise the metadata store's error if a record cannot be read or written."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._records: RecordCache[EndedSessionsRecord] = RecordCache(MAX_CACHED)

    async def has_ended(self, role: str, session: Session) -> bool:
        path = paths.ended_sessions(role)

        async def read() -> EndedSessionsRecord:
            return (await self._read(path))[0]

        record = await self._records.get(path, read, partial(self._store.watch, path))
        return session.id in record.sessions or session.started_s <= record.all_until_s

    async def end(self, role: str, session: Session, now_s: int) -> None:
        path = paths.ended_sessions(role)

        async def attempt() -> None:
            record, version = await self._read(path)
            sessions = {x: at_s for x, at_s in record.sessions.items() if at_s + KEPT_S > now_s}
            sessions[session.id] = session.started_s
            if len(sessions) > MAX_PER_ROLE:
                oldest_s = sessions.pop(min(sessions, key=sessions.__getitem__))
                record = replace(record, all_until_s=max(record.all_until_s, oldest_s))
            value = encode_ended_sessions(replace(record, sessions=sessions))
            if version is None:
                await create_settled(self._store, path, value)
                return
            try:
                await put_settled(self._store, path, value, version)
            except NotFound:
                raise BadVersion(f"{path} was deleted concurrently") from None

        await change_in_order(self._store, attempt, f"the sessions of {role}")
        self._records.invalidate(path)
        await self._delete_expired(path.rpartition("/")[0], now_s)

    def stop(self) -> None:
        """Cancel all watches."""
        self._records.stop()

    async def _delete_expired(self, bucket: str, now_s: int) -> None:
        for name in sorted(await child_names(self._store, bucket))[:MAX_SWEPT]:
            with suppress(NotFound, BadVersion, InvalidFrame):
                record, version = await self._read(f"{bucket}/{name}")
                newest_s = max(record.sessions.values(), default=0)
                if version is not None and newest_s + KEPT_S <= now_s:
                    await delete_settled(self._store, f"{bucket}/{name}", version)

    async def _read(self, path: str) -> tuple[EndedSessionsRecord, int | None]:
        try:
            stored = await self._store.get(path)
        except NotFound:
            return EndedSessionsRecord(), None
        return decode_ended_sessions(stored.value), stored.version
