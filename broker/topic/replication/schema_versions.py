"""Gives replicated batches the schema versions of the receiving cluster. Each link starts anew."""

from contextlib import suppress

from broker.schemas.registry import UNKNOWN_VERSION
from broker.topic.replication.replica import Replica
from magnetar.entry import NO_SCHEMA_VERSION, check, schema_version_of, with_schema_version
from magnetar.errors import InvalidFrame
from magnetar.topic import TopicName
from magnetar.wire import broker_pb2 as pb
from magnetar.wire.schemas import version_message, version_of

MAX_REMEMBERED = 10_000
"""The number of versions that a link remembers. Producers can write any number into a batch."""


def _version_of(copy: pb.Copy) -> int:
    try:
        return schema_version_of(copy.batch) if copy.batch else NO_SCHEMA_VERSION
    except InvalidFrame:  # no consumer can read it either
        return NO_SCHEMA_VERSION


class SentSchemas:
    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._sent = {NO_SCHEMA_VERSION}

    async def add_to(self, frame: pb.ReplicateRequest) -> None:
        """Add the schemas that the frame's batches need.

        Earlier versions go along, so that the peer usually gives them the same numbers.
        """
        if not (needed := {*map(_version_of, frame.copies)} - self._sent):
            return
        replica, newest = self._replica, max(needed)
        history = await replica.site.schemas.history(TopicName.parse(replica.topic.name))
        if len(self._sent) > MAX_REMEMBERED:
            self._sent = {NO_SCHEMA_VERSION}
        for one in history.versions:
            if one.version <= newest and one.version not in self._sent:
                frame.schemas.append(version_message(one))
                self._sent.add(one.version)
        self._sent |= needed


class ReceivedSchemas:
    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._here = {NO_SCHEMA_VERSION: NO_SCHEMA_VERSION}

    async def renumber(self, frame: pb.ReplicateRequest) -> None:
        """Register the frame's schemas, and replace the versions that differ in its batches."""
        replica = self._replica
        if len(self._here) > MAX_REMEMBERED:
            raise InvalidFrame(f"more than {MAX_REMEMBERED:,} schemas on one replication link")
        for one in frame.schemas:
            name = TopicName.parse(replica.topic.name)
            self._here[one.version] = await replica.site.schemas.accept(name, version_of(one))
        for copy in frame.copies:
            version = _version_of(copy)
            if (here := self._here.get(version, UNKNOWN_VERSION)) != version:
                check(copy.batch)  # the new checksum would hide damage
                with suppress(InvalidFrame):  # malformed by its producer, so it has no reader
                    copy.batch = with_schema_version(copy.batch, here)
