"""MQTT connections with the token of a role."""

from magnetar.mqtt_filters import filter_grant_topic
from tests.broker.protocols.amqp.logins import token
from tests.broker.protocols.mqtt.raw import connected

TOPIC = "shop/sales/mqtt"
OWN = filter_grant_topic("devices/{client}/#", TOPIC)


def as_role(node, role: str, client_id="", claims=(), **options):
    password = token(role, **dict(claims))
    return connected(
        node.mqtt_address, client_id, user="shop/sales/x", password=password, **options
    )
