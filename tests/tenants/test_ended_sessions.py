"""The records of ended sessions stay small, and affect only their own role."""

from itertools import count

import pytest

from metadata import paths
from metadata.embedded.store import EmbeddedStore
from metadata.store import child_names
from tenants.ended_sessions import KEPT_S, MAX_PER_ROLE, EndedSessions, Session


@pytest.fixture
async def store():
    embedded = EmbeddedStore.open(None)
    yield embedded.open_session()
    await embedded.close()


async def test_too_many_sign_outs_end_the_older_sessions_of_that_role_only(store):
    ended = EndedSessions(store)
    sessions = [Session(str(at_s), at_s) for at_s in range(10, 15 + MAX_PER_ROLE)]
    for one in sessions:
        await ended.end("alice", one, one.started_s)
    assert all([await ended.has_ended("alice", one) for one in (Session("old", 5), *sessions)])
    assert not await ended.has_ended("alice", Session("new", 50))
    assert not await ended.has_ended("bob", Session("old", 5))


async def test_a_later_sign_out_deletes_expired_records(store):
    ended = EndedSessions(store)
    bucket = paths.ended_sessions("alice").rpartition("/")[0]
    neighbour = next(x for x in map(str, count()) if paths.ended_sessions(x).startswith(bucket))
    await ended.end("alice", Session("a", 10), 10)
    for now_s, records in ((9 + KEPT_S, 2), (10 + KEPT_S, 1)):
        await ended.end(neighbour, Session(str(now_s), now_s), now_s)
        assert len(await child_names(store, bucket)) == records
