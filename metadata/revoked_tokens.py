"""The ids of revoked tokens, in one record so that one watch covers every change."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from magnetar.errors import NotFound
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.declarations import UnknownFields
from metadata.records import RecordCodec
from metadata.store import Cancel, MetadataStore


@dataclass(frozen=True, slots=True)
class RevokedTokensRecord:
    """The revoked tokens.

    `tokens` maps each id to the token's expiry in ms since the epoch, or to 0 if it never expires
    or the expiry is unknown.
    """

    tokens: Mapping[str, int] = field(default_factory=dict)
    unknown: UnknownFields = field(default_factory=dict)


_REVOKED_TOKENS: Final = RecordCodec("revoked tokens", RevokedTokensRecord)
encode_revoked_tokens: Final = _REVOKED_TOKENS.encode
decode_revoked_tokens: Final = _REVOKED_TOKENS.decode


class RevokedTokenRepository:
    """Stores the record of revoked tokens. The record's version is None until the first write."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store

    async def get(self) -> tuple[RevokedTokensRecord, int | None]:
        try:
            stored = await self._store.get(paths.REVOKED_TOKENS)
        except NotFound:
            return RevokedTokensRecord(), None
        return decode_revoked_tokens(stored.value), stored.version

    async def put(self, record: RevokedTokensRecord, version: int | None) -> None:
        """Store the record of revoked tokens.

        `version` is the version to replace, or None to create the record. Raises AlreadyExists or
        BadVersion.
        """
        value = encode_revoked_tokens(record)
        if version is None:
            await create_settled(self._store, paths.REVOKED_TOKENS, value)
        else:
            await put_settled(self._store, paths.REVOKED_TOKENS, value, version)

    def watch(self, callback: Callable[[], None]) -> Cancel:
        return self._store.watch(paths.REVOKED_TOKENS, callback)
