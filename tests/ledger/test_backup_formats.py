"""The stored formats of backups, against golden fixtures."""

import gzip
from dataclasses import replace
from pathlib import Path

import pytest

from ledger.backup.manifest import (
    BackedUpLedger,
    Manifest,
    ManifestDecoder,
    Segment,
    Summary,
    decode_summary,
    encode_manifest,
    encode_summary,
)
from magnetar.admin.backup_values import TopicRestore
from magnetar.errors import InvalidFrame
from metadata.backups import (
    BackupProgress,
    BackupsRecord,
    BackupState,
    decode_backups,
    encode_backups,
)
from metadata.topic_restores import TopicRestoreRecord, decode_topic_restore, encode_topic_restore

GOLDEN = Path(__file__).parent / "golden"
ID = "20270101-120000-00abcd"
SUMMARY = Summary(ID, "c1-2a", 3, 1_798_804_800_123, 13, 1 << 50, 2, 3, 1, 900, 400, 77, "ab" * 32)
MANIFEST = Manifest(
    {"/tenants": b"", "/tenants/a": '{"name":"é"}'.encode(), "/binary": b"\x00\xff\n"},
    (
        BackedUpLedger(
            1, "t", 7, (("use", "x"),), (Segment("0-5-aa", 500), Segment("5-7-bb", 400))
        ),
        BackedUpLedger(2, "t"),
        BackedUpLedger(3, "u", lost="no bookie has it"),
    ),
)
COMPLETE = BackupProgress(ID, "b1", "s3://b/p", 1, BackupState.COMPLETE, *range(2, 12), "a flaw")
RECORD = BackupsRecord(replace(COMPLETE, backup_id="next", state=BackupState.CANCELLED), COMPLETE)
RESTORE = TopicRestoreRecord(
    progress=TopicRestore("t", "u", ID, 1, 2, "failed", 3, 4, 5, ("note",), ("loss",), "error"),
    incarnation="ab",
    added_policies={"expiry_suspended": True},
    adds_schemas=True,
)


def decoded(data: bytes) -> Manifest:
    decoder = ManifestDecoder()
    for start in range(0, len(data), 7):
        decoder.add(data[start : start + 7])
    return decoder.finish()


@pytest.mark.parametrize(
    ("name", "value", "encode", "decode"),
    [
        ("backup_summary", SUMMARY, encode_summary, decode_summary),
        ("backups", RECORD, encode_backups, decode_backups),
        ("topic_restore", RESTORE, encode_topic_restore, decode_topic_restore),
    ],
)
def test_a_record_is_stored_as_ever(name, value, encode, decode):
    stored = (GOLDEN / f"{name}.v1.json").read_bytes().rstrip(b"\n")

    assert (decode(stored), encode(value)) == (value, stored)


def test_a_manifest_is_stored_as_ever():
    lines = (GOLDEN / "backup_manifest.v1.txt").read_bytes()

    assert decoded(gzip.compress(lines)) == MANIFEST
    assert gzip.decompress(b"".join(encode_manifest(MANIFEST))) == lines


def test_damage_is_noticed():
    with pytest.raises(InvalidFrame, match="checksum"):
        decode_summary(encode_summary(SUMMARY).replace(b"900", b"901"))
    with pytest.raises(InvalidFrame, match="incomplete"):
        decoded(b"".join(encode_manifest(MANIFEST))[:-4])
    with pytest.raises(InvalidFrame, match="do not have all its entries"):
        decoded(b"".join(encode_manifest(Manifest({}, (BackedUpLedger(1, "t", 7),)))))
