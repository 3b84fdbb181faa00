"""The acknowledgements that a client has withheld."""

from typing import Any

from tests.differential.mosquitto.packets import PUBCOMP, PUBREC, V5
from tests.differential.mosquitto.session import Session
from tests.differential.mosquitto.steps.registry import Chance, action
from tests.differential.subject import Observation

UNSPECIFIED_ERROR = 0x80


def _holding_client(chance: Chance) -> dict[str, Any]:
    return {"client": chance.choice(sorted(chance.holding & chance.online) or [chance.client()])}


def _some_acknowledgements(chance: Chance) -> dict[str, Any]:
    odd = chance.some_of(0.1, newest=True, refuses=True)
    return _holding_client(chance) | {"count": chance.choice((1, 1, 2, 20))} | odd


@action(_some_acknowledgements, 3)
async def acknowledge(
    session: Session, client: str, count: int, newest: bool = False, refuses: bool = False
) -> Observation:
    """Send the next packet for each of the oldest messages, and return their payloads."""
    peer = session.peers[client]
    refuses &= peer.online.version == V5
    held = sorted(peer.held.items(), key=lambda x: (x[1].payload, x[1].topic, x[1].awaited))
    held = held[-count:] if newest else held[:count]
    for packet_id, one in held:
        if refuses and one.awaited == PUBREC and "receive_maximum" in peer.properties:
            peer.notes.add("refused message and a Receive Maximum")
        peer.acknowledge(packet_id, UNSPECIFIED_ERROR * (refuses and one.awaited != PUBCOMP))
    return [one.payload for _, one in held]


@action(_holding_client, 0.4)
async def stop_holding(session: Session, client: str) -> None:
    peer = session.peers[client]
    if peer.is_online:
        peer.holds = False
        for packet_id in [*peer.held]:
            peer.acknowledge(packet_id)
