"""The figures that a broker publishes in `$SYS` topics."""

from broker.features.mqtt.feature import Mqtt
from broker.features.mqtt.system_topics import PREFIX


async def figures_of(client) -> dict[str, str]:
    await client.sync()
    found = {one.topic.removeprefix(PREFIX): one.payload.decode() for one in client.messages}
    client.messages.clear()
    return found


def end_interval(cluster) -> None:
    coordinator = cluster.topic.features.get(Mqtt).coordinator
    coordinator.clients.subscribing.system_topics.update()
    coordinator.commit()
