"""The stored form of share groups."""

from dataclasses import replace

import pytest

from magnetar.errors import InvalidArgument
from metadata.share_groups import NO_TOPIC, ShareGroupRecord, ShareGroupRepository
from metadata.store import child_names
from tests.metadata.subscription_records import KEY, golden, session

__all__ = ["session"]

FOLDER = "/share-groups/public/default"
NAME = "public", "default", "größe"
RECORD = ShareGroupRecord(
    *NAME,
    exists=True,
    configs={"share.auto.offset.reset": "earliest"},
    topics={"orders": 1_700_000_000_000, "later": NO_TOPIC},
)


async def test_a_record_is_stored_as_ever_and_deleted_once_it_is_empty(session):
    groups = ShareGroupRepository(session)

    await groups.change(*NAME, lambda _: RECORD)

    assert (await session.get(f"{FOLDER}/{KEY}")).value == golden("share_group")
    assert await groups.list("public", "default") == [RECORD]
    await groups.change(*NAME, lambda _: ShareGroupRecord(*NAME))
    assert not await child_names(session, FOLDER)


async def test_the_limit_refuses_only_new_groups(session, monkeypatch):
    monkeypatch.setattr("metadata.share_groups.MAX_GROUPS", 1)
    groups = ShareGroupRepository(session)
    await groups.change(*NAME, lambda _: RECORD)

    with pytest.raises(InvalidArgument, match="too many share groups"):
        await groups.change("public", "default", "other", lambda one: replace(one, exists=True))

    assert not (await groups.change(*NAME, lambda one: replace(one, topics={}))).topics
