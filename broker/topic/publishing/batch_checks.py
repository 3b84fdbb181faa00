"""Finds the reasons for which a topic cannot store a batch, whatever its sequence ids."""

from typing import Final

from crc32c import crc32c

from broker.api.requests import ChecksumMismatch
from broker.topic.publishing.batch import Batch
from magnetar.entry import EntryHeader, Flag, check, parse_header
from magnetar.entry.foreign import READABLE_PROTOCOLS, foreign_protocol
from magnetar.entry.header import check_single, max_payload_bytes
from magnetar.errors import (
    InvalidArgument,
    InvalidFrame,
    MagnetarError,
    MessageTooLarge,
    NotSupported,
)
from magnetar.runtime.network import Buffer
from tenants.policies import TopicPolicies

_DEFAULT_MAX_BYTES: Final = TopicPolicies().max_message_size_bytes


def verified_header(batch: Buffer, max_bytes: int) -> EntryHeader:
    """Return a batch's header, and verify the batch unless `refusal_of` finds it too large.

    Raises ChecksumMismatch if it is damaged, and InvalidFrame if it is malformed.
    """
    if (header := check_single(batch)) is not None:
        return header
    header = parse_header(batch)
    if len(batch) > max_bytes:
        return header
    try:
        return check(batch, header)
    except InvalidFrame:
        if crc32c(memoryview(batch)[4:]) != int.from_bytes(batch[:4], "little"):
            raise ChecksumMismatch("a batch was damaged in transit; send it again") from None
        raise


def refusal_of(
    checked: Batch, max_bytes: int, is_persistent: bool, is_from_handler: bool
) -> MagnetarError | None:
    """Return why a verified batch is refused, or None. A handler encodes only known formats."""
    session = checked.session
    batch = checked.body
    header = checked.header
    if len(batch) > max_bytes:
        return MessageTooLarge(
            f"the batch is too large: it has {len(batch)} bytes; this topic accepts {max_bytes}"
            " (policy max_message_size_bytes)"
        )
    if header.uncompressed_bytes > max_bytes and not session.limits_payloads(session.policies):
        max_bytes = max(max_bytes, _DEFAULT_MAX_BYTES)
    if (
        header.uncompressed_bytes > max_bytes
        and (largest := max_payload_bytes(batch, header)) > max_bytes
    ):
        return MessageTooLarge(
            f"a message is too large: it has {largest} bytes before compression; this topic"
            f" accepts {max_bytes} (policy max_message_size_bytes)"
        )
    if header.producer_name != session.source.name:
        return InvalidArgument(
            f"wrong producer name: the batch names producer {header.producer_name!r}, but the"
            f" stream belongs to {session.producer_name!r}"
        )
    if header.flags & Flag.DELIVER_AT and not is_persistent:
        return NotSupported(
            f"{session.topic} is not persistent, so it cannot delay messages; use a persistent"
            " topic, or send without deliver_at"
        )
    if header.flags & Flag.DELIVER_AT and header.flags & Flag.TRANSACTION:
        return NotSupported(
            "cannot store the batch: a transaction cannot have delayed messages; send them"
            " without it"
        )
    if (
        not is_from_handler
        and header.flags & Flag.FOREIGN
        and (protocol := foreign_protocol(batch, header)) not in READABLE_PROTOCOLS
    ):
        return NotSupported(
            f"cannot store the batch: it has the format of the unknown protocol {protocol}; upgrade"
            " the brokers"
        )
    return None
