"""Stored users, with one record per user. The tenant "" means the cluster."""

from __future__ import annotations

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from magnetar.errors import NotEmpty, NotFound
from metadata import paths
from metadata.cas import create_settled, delete_settled, put_settled
from metadata.records import Json, RecordReader, encode_record
from metadata.store import Cancel, MetadataStore, child_names
from metadata.topics import BUCKETS_AT_ONCE


@dataclass(frozen=True, slots=True)
class Verifier:
    """What a server stores of a password for one SCRAM mechanism (RFC 5802)."""

    mechanism: str
    iterations: int
    salt: bytes = field(repr=False)
    stored_key: bytes = field(repr=False)
    server_key: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Password:
    """A password, as at most one verifier per mechanism, or as the hash of another system."""

    verifiers: tuple[Verifier, ...] = ()
    imported_hash: str = field(default="", repr=False)

    def verifier(self, mechanism: str) -> Verifier | None:
        return next((one for one in self.verifiers if one.mechanism == mechanism), None)


@dataclass(frozen=True, slots=True)
class UserRecord:
    """A user. `passwords` has the current password and, during a rotation, the previous one."""

    tenant: str
    name: str
    groups: tuple[str, ...] = ()
    passwords: tuple[Password, ...] = ()
    unknown_fields: Mapping[str, Any] = field(default_factory=dict, repr=False, hash=False)

    def verifiers(self, mechanism: str) -> tuple[Verifier, ...]:
        """Return the valid verifiers of a mechanism, the current one first."""
        return tuple(filter(None, (one.verifier(mechanism) for one in self.passwords)))


def encode_user(record: UserRecord) -> bytes:
    passwords: list[Json] = [
        {"verifiers": [*map(_verifier_fields, one.verifiers)], "imported_hash": one.imported_hash}
        for one in record.passwords
    ]
    return encode_record(
        {
            "tenant": record.tenant,
            "name": record.name,
            "groups": [*record.groups],
            "passwords": passwords,
        },
        record.unknown_fields,
    )


def _verifier_fields(verifier: Verifier) -> Json:
    return {
        "mechanism": verifier.mechanism,
        "iterations": verifier.iterations,
        "salt": b64encode(verifier.salt).decode(),
        "stored_key": b64encode(verifier.stored_key).decode(),
        "server_key": b64encode(verifier.server_key).decode(),
    }


def decode_user(value: bytes) -> UserRecord:
    """Decode a user's record.

    Raises InvalidFrame if it is malformed, and NotSupported if its format is newer.
    """
    reader = RecordReader("user", value)
    return UserRecord(
        reader.text("tenant"),
        reader.text("name"),
        reader.texts("groups"),
        tuple(map(_password, reader.items("passwords"))),
        reader.rest(),
    )


def _password(fields: Any) -> Password:
    reader = RecordReader.nested("password", fields)
    return Password(tuple(map(_verifier, reader.items("verifiers"))), reader.text("imported_hash"))


def _verifier(fields: Any) -> Verifier:
    reader = RecordReader.nested("verifier", fields)

    def binary(name: str) -> bytes:
        try:
            return b64decode(reader.text(name), validate=True)
        except ValueError:
            raise reader.malformed(name) from None

    return Verifier(
        reader.text("mechanism"),
        reader.number("iterations"),
        binary("salt"),
        binary("stored_key"),
        binary("server_key"),
    )


def _batches(names: list[str]) -> list[list[str]]:
    return [names[at : at + BUCKETS_AT_ONCE] for at in range(0, len(names), BUCKETS_AT_ONCE)]


class UserRepository:
    """Stores the records of users under compare-and-set."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def get(self, tenant: str, name: str) -> tuple[UserRecord, int]:
        """Return a user's record and version. Raises NotFound."""
        stored = await self._store.get(paths.user(tenant, name))
        return decode_user(stored.value), stored.version

    async def put(self, record: UserRecord, version: int | None) -> None:
        """Replace a record, or create it if `version` is None.

        Raises AlreadyExists, BadVersion or NotFound.
        """
        path, value = paths.user(record.tenant, record.name), encode_user(record)
        if version is None:
            await create_settled(self._store, path, value)
        else:
            await put_settled(self._store, path, value, version)

    async def delete(self, tenant: str, name: str) -> None:
        """Delete a user. Raises NotFound."""
        await delete_settled(self._store, paths.user(tenant, name))

    async def list(self, tenant: str) -> list[str]:
        """Return the sorted names of a tenant's users."""
        folder = paths.users_of(tenant)
        names: list[str] = []
        for some in _batches(await child_names(self._store, folder)):
            lists = await asyncio.gather(*(child_names(self._store, f"{folder}/{b}") for b in some))
            names += map(paths.decode_name, chain.from_iterable(lists))
        return sorted(names)

    async def delete_all(self, tenant: str, is_gone: Callable[[], Awaitable[bool]]) -> None:
        """Delete the users of a deleted tenant. Stops as soon as `is_gone` returns False."""
        folder = paths.users_of(tenant)
        for bucket in await child_names(self._store, folder):
            names = await child_names(self._store, f"{folder}/{bucket}")
            if not await is_gone():
                return
            for some in _batches(names):
                await asyncio.gather(*(self._remove(f"{folder}/{bucket}/{one}") for one in some))
            await self._remove(f"{folder}/{bucket}")
        await self._remove(folder)

    async def _remove(self, path: str) -> None:
        with suppress(NotFound, NotEmpty):
            await delete_settled(self._store, path)

    async def tenants(self) -> frozenset[str]:
        """Return the tenants that have a folder of users."""
        return frozenset(map(paths.decode_name, await child_names(self._store, paths.TENANT_USERS)))

    def watch_tenants(self, callback: Callable[[], None]) -> Cancel:
        return self._store.watch(paths.TENANT_USERS, callback)

    def watch(self, tenant: str, name: str, callback: Callable[[], None]) -> Cancel:
        """Call `callback` after the user is created, changed or deleted, and after a reconnect."""
        return self._store.watch(paths.user(tenant, name), callback)
