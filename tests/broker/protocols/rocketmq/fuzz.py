"""Sends random requests to a broker: `python -m tests.broker.protocols.rocketmq.fuzz SECONDS`.

A request may be refused, but none may fail unexpectedly, and other clients must go on working.
"""

from random import Random

from google.protobuf.descriptor import FieldDescriptor

from broker.protocols.rocketmq import service_pb2 as pb
from broker.settings import RocketMqLimits
from tests.broker.protocols.fuzzing import logged_errors, main
from tests.broker.protocols.rocketmq.raw import ENDPOINTS, Raw, bodies, connected
from tests.support.cluster import InProcessCluster

TEXTS = ["", "a", "b", "a || b", "*", "n > 1", "a/b", "大", "\0", "rocketmq.id", "x" * 300]
NUMBERS = [0, 1, 1, 2, 3, 4, 32, -1, 2**31 - 1, -(2**31)]
KNOWN_HANDLES = 50


def valid_requests(raw: Raw, random: Random, handles: list[str]) -> dict:
    topic, group = raw.resource(random.choice("ab")), raw.resource("g")
    handle, hour = random.choice(handles), pb.Time(seconds=3_600)
    lease = {"topic": topic, "group": group, "receipt_handle": handle}
    kinds = [{}, {"message_group": "k"}, {"delivery_timestamp": hour}, {"message_type": 4}]
    publishing = pb.Publishing(topics=[topic])
    return {
        "QueryRoute": pb.QueryRouteRequest(topic=topic, endpoints=ENDPOINTS),
        "QueryAssignment": pb.QueryAssignmentRequest(topic=topic, group=group, endpoints=ENDPOINTS),
        "SendMessage": pb.SendMessageRequest(
            messages=[raw.message(topic.name, b"a", **random.choice(kinds))]
        ),
        "RecallMessage": pb.RecallMessageRequest(topic=topic, recall_handle=handle),
        "EndTransaction": pb.EndTransactionRequest(
            topic=topic, transaction_id=handle, resolution=random.randrange(3)
        ),
        "ReceiveMessage": pb.ReceiveMessageRequest(
            group=group,
            message_queue=pb.MessageQueue(topic=topic),
            batch_size=2,
            invisible_duration=pb.Time(seconds=1),
            auto_renew=random.random() < 0.5,
            long_polling_timeout=pb.Time(),
        ),
        "AckMessage": pb.AckMessageRequest(
            topic=topic, group=group, entries=[pb.AckMessageEntry(receipt_handle=handle)]
        ),
        "ChangeInvisibleDuration": pb.ChangeInvisibleDurationRequest(**lease),
        "ForwardMessageToDeadLetterQueue": pb.ForwardMessageToDeadLetterQueueRequest(**lease),
        "NotifyClientTermination": pb.Unread(),
        "Telemetry": pb.TelemetryCommand(
            settings=pb.Settings(client_type=1, publishing=publishing)
        ),
    }


def mutate(random: Random, message) -> None:
    """Give one field, at any depth, a random value."""
    fields = [one for one in message.DESCRIPTOR.fields if one.name != "long_polling_timeout"]
    if not fields:
        return
    field = random.choice(fields)
    value = getattr(message, field.name)
    if field.message_type is None:
        new = {
            FieldDescriptor.TYPE_STRING: random.choice(TEXTS),
            FieldDescriptor.TYPE_BYTES: random.randbytes(random.randrange(20)),
            FieldDescriptor.TYPE_BOOL: random.random() < 0.5,
            FieldDescriptor.TYPE_INT64: random.choice([*NUMBERS, 2**63 - 1, -(2**63)]),
        }.get(field.type, random.choice(NUMBERS))
        value.append(new) if field.is_repeated else setattr(message, field.name, new)
    elif field.message_type.GetOptions().map_entry:
        value[random.choice(TEXTS)] = random.choice(TEXTS)
    elif field.is_repeated:
        mutate(random, value[0] if value and random.random() < 0.8 else value.add())
    else:
        mutate(random, value)


async def one_request(raw: Raw, random: Random, handles: list[str]) -> None:
    method, request = random.choice([*valid_requests(raw, random, handles).items()])
    for _ in range(random.randrange(4)):
        mutate(random, request)
    frame = bytearray(request.SerializeToString())
    if frame and method != "ReceiveMessage" and random.random() < 0.1:  # it could wait for long
        frame[random.randrange(len(frame))] = random.randrange(256)
    for response in await raw.frames(method, bytes(frame)):
        status = pb.StatusResponse.FromString(response).status
        assert status.code < pb.INTERNAL_SERVER_ERROR or status.code == pb.UNSUPPORTED, status
        if method == "SendMessage":
            entries = pb.SendMessageResponse.FromString(response).entries
            handles += filter(None, (one.transaction_id or one.recall_handle for one in entries))
        elif method == "ReceiveMessage":
            message = pb.ReceiveMessageResponse.FromString(response).message
            handles += filter(None, [message.system_properties.receipt_handle])
    del handles[:-KNOWN_HANDLES]


async def fuzz(seeds) -> None:
    limits = RocketMqLimits(lease_s=1, check_after_s=0, check_interval_s=0.1)
    with logged_errors() as errors:
        async with (
            InProcessCluster() as made,
            made.broker("b1", rocketmq_port=0, rocketmq=limits) as node,
            connected(node.rocketmq_address) as witness,
            connected(node.rocketmq_address) as raw,
        ):
            handles = [""]
            for seed in seeds:
                random = Random(seed)
                for _ in range(20):
                    await one_request(raw, random, handles)
                await witness.send("witness", b"a")
                assert bodies(await witness.take("witness", ack=True)) == [b"a"], seed
                assert not errors, f"seed {seed}: {errors[0]}"


if __name__ == "__main__":
    main(fuzz)
