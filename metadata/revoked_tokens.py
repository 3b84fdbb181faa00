"""The ids of revoked tokens, in one record so that one watch covers every change."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from magnetar.errors import NotFound
from metadata import paths
from metadata.cas import create_settled, put_settled
from metadata.records import Json, RecordReader, encode_record
from metadata.store import Cancel, MetadataStore


@dataclass(frozen=True, slots=True)
class RevokedTokensRecord:
    """The revoked tokens.

    `tokens` maps each id to the token's expiry in ms since the epoch, or to 0 if it never expires
    or the expiry is unknown.
    """

    tokens: Mapping[str, int] = field(default_factory=dict)
    unknown: Mapping[str, Json] = field(default_factory=dict)


def encode_revoked_tokens(record: RevokedTokensRecord) -> bytes:
    return encode_record({"tokens": dict(record.tokens)}, record.unknown)


def decode_revoked_tokens(value: bytes) -> RevokedTokensRecord:
    """Decode the record of revoked tokens.

    Raises InvalidFrame if it is malformed, and NotSupported if its format is newer.
    """
    reader = RecordReader("revoked tokens", value)
    tokens = reader.mapping("tokens")
    if not all(isinstance(expires_ms, int) for expires_ms in tokens.values()):
        raise reader.malformed("tokens")
    return RevokedTokensRecord(tokens, reader.rest())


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
