"""The reason codes that MQTT 5 allows in each packet, and what stands for the others."""

from typing import Final

from broker.features.mqtt.events import Event
from broker.features.mqtt.reasons import Reason

_OF_ANY: Final = {Reason.SUCCESS, Reason.NOT_AUTHORIZED, Reason.QUOTA_EXCEEDED}
_OF_PUBLISH: Final = {*_OF_ANY, Reason.INVALID_TOPIC_NAME}
_OF_CONNECTION: Final = {
    *_OF_PUBLISH,
    Reason.MALFORMED_PACKET,
    Reason.PROTOCOL_ERROR,
    Reason.PACKET_TOO_LARGE,
    Reason.USE_ANOTHER_SERVER,
}
_ALLOWED: Final[dict[int, set[Reason]]] = {
    Event.CONNACK: {
        *_OF_CONNECTION,
        Reason.UNSUPPORTED_VERSION,
        Reason.INVALID_CLIENT_ID,
        Reason.BAD_USER_NAME_OR_PASSWORD,
        Reason.SERVER_UNAVAILABLE,
        Reason.BAD_AUTHENTICATION_METHOD,
    },
    Event.DISCONNECT: {
        *_OF_CONNECTION,
        Reason.SERVER_SHUTTING_DOWN,
        Reason.KEEP_ALIVE_TIMEOUT,
        Reason.SESSION_TAKEN_OVER,
        Reason.INVALID_TOPIC_FILTER,
        Reason.INVALID_TOPIC_ALIAS,
        Reason.ADMINISTRATIVE_ACTION,
        Reason.MAXIMUM_CONNECT_TIME,
    },
    Event.PUBACK: _OF_PUBLISH,
    Event.PUBREC: _OF_PUBLISH,
}
_NEAREST: Final[dict[int, Reason]] = {
    Reason.SERVER_SHUTTING_DOWN: Reason.SERVER_UNAVAILABLE,
    Reason.SERVER_UNAVAILABLE: Reason.SERVER_SHUTTING_DOWN,
    Reason.BAD_USER_NAME_OR_PASSWORD: Reason.NOT_AUTHORIZED,
    Reason.MAXIMUM_CONNECT_TIME: Reason.NOT_AUTHORIZED,
    Reason.PACKET_TOO_LARGE: Reason.QUOTA_EXCEEDED,
}


def reason_in(kind: int, reason: int) -> int:
    """Return the code for a kind of packet. Only those that can report any error are changed."""
    allowed = _ALLOWED.get(kind)
    if allowed is None or reason in allowed:
        return reason
    nearest = _NEAREST.get(reason, Reason.UNSPECIFIED_ERROR)
    return nearest if nearest in allowed else Reason.UNSPECIFIED_ERROR
