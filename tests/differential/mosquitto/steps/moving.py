"""Changes of the topic's owner. Nothing happens at Mosquitto, so no client may notice them."""

from tests.differential.mosquitto.session import Session
from tests.differential.mosquitto.steps.registry import action


@action(lambda _chance: {}, 3)
async def unload(session: Session) -> None:
    await session.administer("PUT", "/unload")
