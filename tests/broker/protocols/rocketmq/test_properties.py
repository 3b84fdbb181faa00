"""Seeded properties of the conversions and handles, and a short run of the fuzz target."""

from random import Random

import pytest

from broker.api.half_messages import HalfMessage, is_held
from broker.protocols.rocketmq import conversion
from broker.protocols.rocketmq import service_pb2 as pb
from broker.protocols.rocketmq.handles import Handles
from magnetar import dead_letter
from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.scheduled_id import ScheduledId
from magnetar.topic import TopicName
from tests.broker.protocols.rocketmq.fuzz import TEXTS, fuzz, mutate

ANYWHERE = ScheduledId(0, 1, 2, 3)


def test_a_message_is_refused_or_survives_the_round_trip():
    accepted = 0
    for seed in range(2_000):
        random, sent = Random(seed), pb.Message(system_properties={"message_id": "id"})
        for _ in range(random.randrange(6)):
            mutate(random, random.choice([sent, sent.system_properties]))
        try:
            one = conversion.outgoing(sent, 1_000, 1_000, 1 << 20)
        except MagnetarError:
            continue
        stored = HalfMessage(
            ANYWHERE, one.content, one.partition_key, one.properties, one.tag, 1, 0
        )
        got = conversion.incoming(stored, sent.topic, "")

        accepted += 1
        before, after = sent.system_properties, got.system_properties
        assert (got.body, got.user_properties) == (sent.body, sent.user_properties), seed
        for name in ("tag", "keys", "message_id", "message_group", "born_host", "trace_context"):
            assert getattr(after, name) == getattr(before, name), seed
        assert after.message_type == conversion.type_of(before), seed
        assert is_held(one.deliver_at or 0) == (after.message_type == pb.TRANSACTION), seed
    assert accepted > 1_000


def test_any_properties_of_another_protocol_can_be_delivered():
    names = [conversion.KEYS, conversion.DELIVER_AT, conversion.TYPE, dead_letter.TOPIC]
    for name in names:
        for text in [*TEXTS, "[" * 10_000, '["\\ud800", 1]', "9" * 5_000, "-1", "{}"]:
            stored = HalfMessage(ANYWHERE, b"", None, {name: text}, None, -1, 2**63 - 1)

            assert conversion.incoming(stored, pb.Resource(), "id").SerializeToString()


def test_a_handle_is_valid_only_unchanged_and_for_its_topic_and_cluster():
    handles = Handles("c", topic := TopicName.parse("t"))
    for seed in range(200):
        random = Random(seed)
        given = ScheduledId(*(random.randrange(2**31) for _ in range(4))), random.choice(TEXTS)
        handle = handles.encode(*given)
        at = random.randrange(len(handle) - 1)
        changed = handle[:at] + random.choice("!é大A".replace(handle[at], "")) + handle[at + 1 :]

        assert handles.decode(handle) == given
        for codec, text in [
            (handles, changed),
            (handles, handle[:at]),
            (Handles("d", topic), handle),
            (Handles("c", TopicName.parse("u")), handle),
        ]:
            with pytest.raises(InvalidArgument):
                codec.decode(text)


@pytest.mark.extended
async def test_random_requests_fail_only_as_expected():
    await fuzz(range(15))
