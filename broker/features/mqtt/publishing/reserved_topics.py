"""The MQTT topics to which clients cannot simply publish."""

import re
from typing import Final

from broker.api.refusal import Refusal
from broker.features.mqtt.reasons import ReasonCode
from magnetar.abridge import quoted

SYSTEM_PREFIX: Final = "$SYS"
BRIDGE_PREFIX: Final = "$SYS/broker/connection/"
_DELAYED: Final = re.compile(r"\$delayed/\d+/")


def is_reserved(topic: str) -> bool:
    """Return whether only the broker may publish to a topic. Bridges report their own state."""
    return topic.startswith(SYSTEM_PREFIX) and not topic.startswith(BRIDGE_PREFIX)


def reserved_refusal(topic: str) -> Refusal:
    return Refusal(
        ReasonCode.NOT_AUTHORIZED,
        f"only the broker publishes to {quoted(topic)}; use another topic",
    )


def asks_for_delay(topic: str) -> bool:
    """Return whether a topic has the form that EMQX uses for delayed publishing."""
    return _DELAYED.match(topic) is not None


def delay_refusal(topic: str) -> Refusal:
    return Refusal(
        ReasonCode.INVALID_TOPIC_NAME,
        f"{quoted(topic)} has no subscriber, and $delayed does not delay a message; send delayed"
        " messages with the SDK or over HTTP",
    )
