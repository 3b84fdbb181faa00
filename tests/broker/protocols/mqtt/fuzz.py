"""Sends damaged packets to a broker: `python -m tests.broker.protocols.mqtt.fuzz SECONDS`.

A connection may be closed, but nothing may fail unexpectedly, and others must go on working.
"""

import asyncio
from contextlib import suppress
from random import Random

from wsproto import ConnectionType, WSConnection, events
from wsproto.frame_protocol import FrameProtocol

from broker.protocols.mqtt.fields import binary
from tests.broker.protocols.fuzzing import logged_errors, main
from tests.broker.protocols.mqtt.raw import Raw, Will, connected, packet
from tests.support.cluster import InProcessCluster

TOPICS = ["a", "a/b", "/", "$x", "é/"]
FILTERS = [*TOPICS, "#", "+/b", "a/#", "$share/g/a", "$share/g/#", "$share/g", "a+", ""]


class _Recorder(bytearray):
    write = bytearray.extend


def random_packets(random: Random) -> tuple[bytes, Raw | None]:
    """Return the bytes, and a client that can check the responses unless they are damaged."""
    raw, choice = Raw(None, out := _Recorder(), random.choice([3, 4, 5, 5, 5])), random.choice
    will = Will(choice(TOPICS), b"will", choice([0, 0, 1]), choice([False, True]))
    out += raw.connect_packet(
        choice(["", "a", "b", "c"]),
        clean=random.random() < 0.3,
        will=choice([None, will]),
        session_expiry=choice([0, 1, 60]),
        receive_maximum=choice([1, 100]),
        maximum_packet_size=choice([20, 10_000]),
    )
    for _ in range(random.randrange(20)):
        packet_id, no_properties = random.randint(1, 4), b"\0" * (raw.version == 5)
        head = packet_id.to_bytes(2) + no_properties + binary(choice(FILTERS).encode())
        match random.randrange(7):
            case 0 | 1:
                properties = choice([{}, {"user": ["a", "1"] * 2}, {"message_expiry": 0}])
                payload, qos = choice([b"", b"payload"]), random.randrange(3)
                options = {"retain": choice([False, True]), "packet_id": packet_id}
                raw.start_publishing(choice(TOPICS), payload, qos, **options, **properties)
            case 2:
                options = choice([0, 0, 8, 16]) if no_properties else 0
                out += packet(0x82, head + bytes([random.randrange(3) | options]))
            case 3:
                out += packet(0xA2, head)
            case 4:
                raw.start_ping()
            case _:
                raw.send(random.randint(4, 7), packet_id)
    out += choice([b"", packet(0xE0, b"")])
    plain = bytes(out)
    if random.random() < 0.2:
        request = events.Request("localhost", "/", subprotocols=["mqtt"])
        frame = FrameProtocol(client=True, extensions=[]).send_data(bytes(out))
        out[:] = WSConnection(ConnectionType.CLIENT).send(request) + frame
    for _ in range(choice([0, 0, 1, 3])):
        out[random.randrange(len(out))] = random.randrange(256)
    return bytes(out), raw if out == plain else None


async def fuzz(seeds) -> None:
    with logged_errors() as errors:
        async with (
            InProcessCluster() as made,
            made.broker("b1", mqtt_port=0) as node,
            connected(node.mqtt_address, "the witness") as witness,
        ):
            await witness.subscribe("the witness")
            for seed in seeds:
                async with connected(node.mqtt_address, None) as raw:
                    data, checking = random_packets(Random(seed))
                    raw.writer.write(data)
                    if checking is not None:
                        checking.reader = raw.reader
                    with suppress(ConnectionError, TimeoutError):
                        reading = checking.closed() if checking else raw.reader.read()
                        await asyncio.wait_for(reading, 0.02)
                await witness.publish("the witness", b"a")
                assert await witness.payloads() == [b"a"], seed
                assert not errors, f"seed {seed}: {errors[0]}"


if __name__ == "__main__":
    main(fuzz)
