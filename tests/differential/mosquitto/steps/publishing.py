"""Messages with all their properties, bursts, and repeats with QoS 2."""

import asyncio
from typing import Any

from tests.differential.mosquitto import packets
from tests.differential.mosquitto.packets import PUBACK, PUBCOMP, PUBREC, PUBREL
from tests.differential.mosquitto.peer import Connection
from tests.differential.mosquitto.session import SMALL_PACKET_BYTES, Session
from tests.differential.mosquitto.steps.registry import Chance, action
from tests.differential.subject import Observation


def _some_messages(chance: Chance) -> dict[str, Any]:
    payloads = chance.payloads(chance.choice((1, 1, 1, 2, 3, 9)))
    return {
        "client": chance.client(),
        "topic": chance.topic(),
        "payloads": chance.usually(payloads, [""], [""], [payloads[0] * 80]),
        "qos": chance.qos(),
        "retain": chance.rarely(0.35),
        "properties": chance.message_properties(),
    }


async def _release(connection: Connection, packet_id: int) -> int:
    data = packets.acknowledgement(PUBREL, packet_id)
    return await connection.request(data, PUBCOMP, packet_id)


@action(_some_messages, 10)
async def publish(
    session: Session, client: str, topic: str, payloads: list[str], qos: int, **options: Any
) -> Observation:
    """Publish messages together, and return the distinct reason codes of the responses."""
    peer = session.peers[client]
    connection = peer.online
    session.note_message(topic, qos, options.get("retain", False))
    session.has_large_message |= len(payloads[0]) > SMALL_PACKET_BYTES

    async def send(payload: str) -> list[int]:
        packet_id = peer.next_packet_id()
        data = packets.publish(connection.version, packet_id, topic, payload, qos, **options)
        if not qos:
            connection.send(data)
            return []
        reason = await connection.request(data, PUBACK if qos == 1 else PUBREC, packet_id)
        return [reason, await _release(connection, packet_id)] if qos == 2 else [reason]

    reasons = await asyncio.gather(*map(send, payloads))
    await peer.synchronize()
    return sorted({one for some in reasons for one in some})


def _one_message(chance: Chance) -> dict[str, Any]:
    return {"client": chance.client(), "topic": chance.topic(), "payload": chance.payloads(1)[0]}


@action(_one_message, 0.7)
async def publish_twice(session: Session, client: str, topic: str, payload: str) -> Observation:
    """Repeat PUBLISH and PUBREL with QoS 2, and then use the packet id for a new message."""
    peer = session.peers[client]
    connection, packet_id, reasons = peer.online, peer.next_packet_id(), []
    session.note_message(topic, 2)
    for one in (payload, f"{payload}+"):
        for duplicate in (False, True):
            data = packets.publish(
                connection.version, packet_id, topic, one, 2, duplicate=duplicate
            )
            reasons.append(await connection.request(data, PUBREC, packet_id))
        reasons.append(await _release(connection, packet_id))
    return {"reasons": reasons, "unknown id": await _release(connection, packet_id)}


def _some_aliases(chance: Chance) -> dict[str, Any]:
    uses = [[chance.choice((1, 1, 10)), chance.topic(), one] for one in chance.payloads(3)]
    return {"client": chance.client(), "uses": uses, "qos": chance.qos()}


@action(_some_aliases, 0.7)
async def publish_with_aliases(session: Session, client: str, uses: list[Any], qos: int) -> None:
    """Define or replace aliases, and use each at once and again at the end."""
    if session.peers[client].online.version != packets.V5:
        return
    for alias, topic, payload in uses:
        session.note_message(topic, qos)
        for name, one in ((topic, payload), ("", f"{payload}+")):
            await publish(session, client, name, [one], qos, properties={"topic_alias": alias})
    alias, _, payload = uses[0]
    await publish(session, client, "", [f"{payload}++"], qos, properties={"topic_alias": alias})
