"""Opens the topic that a broker's link for MQTT clients asks for."""

from broker.cluster.links.link_pb2 import Open
from broker.cluster.links.session import Handler, LinkSession
from broker.cluster.topic_locator import TopicLocator
from broker.features.mqtt.feature import Mqtt
from magnetar.topic import TopicName


async def accept_mqtt_link(locator: TopicLocator, request: Open, session: LinkSession) -> Handler:
    """Accept a link whose `Open` has an MQTT topic. Raises NotOwner or TopicNotFound."""
    topic = await locator.open(TopicName.parse(request.mqtt_topic), must_exist=True)
    await topic.features.open(Mqtt).limit_retention()
    return await topic.features.open(Mqtt).open_coordinator().accept(session, request)
