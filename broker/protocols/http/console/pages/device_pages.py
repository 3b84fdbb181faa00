"""The pages of MQTT sessions and retained messages."""

from collections.abc import Sequence
from typing import Final

from broker.access.rules import PRODUCE, Resource
from broker.protocols.http.console.listing import PAGE_ROWS, Listing
from broker.protocols.http.console.page import (
    TOPIC,
    Action,
    ConsolePage,
    Done,
    PageCall,
    Question,
    Values,
    url,
)
from broker.protocols.http.console.pages.connection_pages import refusal_listing
from broker.protocols.http.console.payloads import FORMATS
from broker.service.administration import operations as ops
from broker.service.administration.devices.local import DEVICES, SUBSCRIPTIONS
from broker.service.doctor import device_rules
from broker.service.doctor.findings import counted, short_name
from magnetar.abridge import quoted
from magnetar.admin.device_values import DeviceSubscription, DeviceSummary
from magnetar.admin.pages import MAX_LIMIT, MAX_SEARCH_CHARACTERS, PageInfo, PageRequest
from magnetar.admin.values import Refusal
from magnetar.errors import InvalidArgument, MessageNotFound, ResourceNotFound
from magnetar.mqtt_filters import DEFAULT_TOPIC
from magnetar.topic import TopicName
from metadata.brokers import MQTT


def _name(call: PageCall) -> str:
    """Return the client id or the MQTT topic. It may begin or end with a space."""
    return call.query.get("name", "")


async def _devices(call: PageCall) -> Values:
    values: Values = {}

    async def fetch(page: PageRequest) -> tuple[Sequence[DeviceSummary], PageInfo]:
        filters = {name: call.text(name) for name in ("tenant", "namespace", "topic", "state")}
        found = await call.administration.devices.list(**filters, page=page)
        values["topics"] = found.topics
        return found.devices, found.page

    devices = await Listing.fetched("devices", fetch, call.query, DEVICES)
    return values | {"devices": devices}


async def _device(call: PageCall) -> Values:
    topics = [call.topic] if call.topic else await _topics_of_client(call)
    values: Values = {"name": _name(call), "topics": topics, "device": None, "problem": ""}
    if len(topics) > 1:
        return values
    resource = Resource.named(topic=topics[0])
    await call.permit(ops.Devices.get, resource)

    async def fetch(page: PageRequest) -> tuple[Sequence[DeviceSubscription], PageInfo]:
        found = await call.administration.devices.get(_name(call), topic=topics[0], page=page)
        values["device"] = found
        return found.subscriptions, found.page

    try:
        subscriptions = await Listing.fetched("subscriptions", fetch, call.query, SUBSCRIPTIONS)
    except (ResourceNotFound, InvalidArgument) as error:
        return values | {"problem": str(error)}
    return values | {
        "subscriptions": subscriptions,
        "findings": [*device_rules.of_device(values["device"], call.broker.clock.wall_ms())],
        "may_close": await call.may(ops.Devices.disconnect, resource),
        "refusals": await _refusals(call, values["device"].summary, resource.tenant),
    }


async def _refusals(call: PageCall, device: DeviceSummary, tenant: str) -> Listing[Refusal] | None:
    """List what the device's user was refused in its topic. Return None without the permission."""

    def is_own(one: Refusal) -> bool:
        return (one.protocol, one.user, one.resource) == (MQTT, device.user, device.topic)

    may_list = await call.may(ops.Access.refusals, Resource(tenant))
    return await refusal_listing(call, tenant, is_own) if may_list else None


async def _topics_of_client(call: PageCall) -> list[str]:
    """Return the topics in which a client id has a session, or else the most likely one."""
    page = PageRequest(_name(call)[:MAX_SEARCH_CHARACTERS], limit=MAX_LIMIT)
    found = await call.administration.devices.list(namespace=call.namespace, page=page)
    if topics := [one.topic for one in found.devices if one.client_id == _name(call)]:
        return topics
    if len(found.topics) == 1:
        return [found.topics[0].topic]
    return [TopicName.parse(f"{call.namespace}/{DEFAULT_TOPIC}".lstrip("/")).full]


async def _ask_to_disconnect(call: PageCall) -> Question:
    device = await call.administration.devices.get(
        _name(call), topic=call.topic, page=PageRequest()
    )
    summary = device.summary
    text = "Its session stays, and most clients connect again by themselves."
    if not summary.expiry_s:
        backlog = counted(summary.backlog_messages, "message")
        text = f"Its session ends with the connection, so its backlog of {backlog} is lost."
    if device.will is not None:
        is_delayed = bool(device.will.delay_s and summary.expiry_s)
        text += f" Its will is published{', unless it returns in time' * is_delayed}."
    return Question(f"Disconnect {_name(call)}?", text, "Disconnect")


async def _disconnect(call: PageCall) -> Done:
    await call.administration.devices.disconnect(_name(call), topic=call.topic)
    return Done(url("device", topic=call.topic, name=_name(call)), "Closed the connection.")


async def _ask_to_end(call: PageCall) -> Question:
    device = await call.administration.devices.get(
        _name(call), topic=call.topic, page=PageRequest()
    )
    subscriptions = counted(device.summary.subscriptions, "subscription")
    backlog = counted(device.summary.backlog_messages, "message")
    text = f"This deletes its {subscriptions} and its backlog of {backlog}."
    text += " The client is disconnected." * (device.connection is not None)
    text += " Its will is published." * (device.will is not None)
    return Question(f"End the session of {_name(call)}?", text, "End session")


async def _end_session(call: PageCall) -> Done:
    backlog = await call.administration.devices.end_session(_name(call), topic=call.topic)
    notice = f"Ended the session {quoted(_name(call))}, and dropped {counted(backlog, 'message')}."
    return Done(url("devices", topic=call.topic), notice)


async def _retained(call: PageCall) -> Values:
    devices, name, mqtt_filter = call.administration.devices, _name(call), call.text("filter")
    prefix = "" if mqtt_filter else call.query.get("prefix", "")
    values: Values = {
        "prefix": prefix,
        "filter": mqtt_filter,
        "format": call.text("format") if call.text("format") in FORMATS else FORMATS[0],
        "found": None,
        "message": None,
        "problem": "",
    }
    try:
        if name:
            values["message"] = await devices.get_retained(name, topic=call.topic)
        else:
            values["found"] = await devices.list_retained(
                prefix,
                mqtt_filter=mqtt_filter,
                topic=call.topic,
                limit=PAGE_ROWS,
                after=call.text("after"),
            )
    except (InvalidArgument, MessageNotFound) as error:
        values["problem"] = str(error)
    return values


async def _ask_to_delete(call: PageCall) -> Question:
    await call.broker.mqtt.permit(call.principal, PRODUCE, TopicName.parse(call.topic), _name(call))
    return Question(
        f"Delete the retained message of {_name(call)}?",
        f"New subscribers of {short_name(call.topic)} no longer get this message. Connected ones"
        " get an empty message, as when a client deletes it.",
        "Delete message",
    )


async def _delete_retained(call: PageCall) -> Done:
    await call.administration.devices.delete_retained(_name(call), topic=call.topic)
    parent, slash, _ = _name(call).rpartition("/")
    return Done(
        url("retained", topic=call.topic, prefix=parent + slash),
        f"Deleted the retained message of {quoted(_name(call))}.",
    )


PAGES: Final = (
    ConsolePage("devices", ops.Devices.list, _devices),
    ConsolePage("device", ops.Devices.get, _device, ("namespace", "topic"), is_scope_optional=True),
    ConsolePage("retained", ops.Devices.list_retained, _retained, TOPIC),
)
ACTIONS: Final = (
    Action("disconnect-device", ops.Devices.disconnect, _disconnect, TOPIC, _ask_to_disconnect),
    Action("end-session", ops.Devices.end_session, _end_session, TOPIC, _ask_to_end),
    Action("delete-retained", ops.Devices.delete_retained, _delete_retained, TOPIC, _ask_to_delete),
)
