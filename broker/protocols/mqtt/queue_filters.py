"""Serves a filter `$queue/FILTER` in both of its meanings.

For EMQX it is a shared subscription to FILTER, and for Mosquitto a filter like any other. The owner
gets both subscriptions, and the client one reason code.
"""

from typing import Final

from broker.features.mqtt.events import Event
from broker.features.mqtt.events_pb2 import Filter
from broker.features.mqtt.reasons import ReasonCode
from magnetar.mqtt_filters import SHARE_PREFIX, is_filter

QUEUE_PREFIX: Final = "$queue/"


def add_shared_filters(request: Event) -> set[int]:
    """Put a shared subscription before each such filter, and return the positions of these."""
    filters, added = list[Filter](), set[int]()
    for one in request.filters:
        name = one.filter
        if (
            name.startswith(QUEUE_PREFIX)
            and name != QUEUE_PREFIX
            and is_filter(SHARE_PREFIX + name)
        ):
            added.add(len(filters))
            filters.append(shared := Filter.FromString(one.SerializeToString()))
            shared.filter, shared.no_local = SHARE_PREFIX + name, False
        filters.append(one)
    if added:
        request.filters = filters
    return added


def reason_codes(response: Event, added: set[int]) -> bytes:
    """Return a reason code for each of the client's own filters."""
    reasons = [one.reason for one in response.filters]
    for at in range(1, len(reasons)) if added else ():
        if at - 1 not in added:
            continue
        if response.kind == Event.UNSUBACK:
            reasons[at] = min(reasons[at - 1 : at + 1])
        elif reasons[at - 1] != ReasonCode.NOT_AUTHORIZED:  # a grant may be for the plain meaning
            reasons[at] = reasons[at - 1]
    return bytes(one for at, one in enumerate(reasons) if at not in added)
