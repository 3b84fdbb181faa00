"""Routes for delayed messages. Pulsar has no equivalent."""

from typing import Final

from pydantic import Field

from broker.protocols.http.rest.models import Count, Due, Model, Outcome, Schedule, Scheduled
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from magnetar.abridge import quoted
from magnetar.admin.schedule_values import ScheduledMessage
from magnetar.errors import MessageNotFound
from magnetar.scheduled_id import ScheduledId

ROUTES: Final = RouteTable()
SCHEDULE: Final = "/admin/v2/{domain}/{tenant}/{namespace}/{topic}/schedule"
NAMED: Final = "/admin/v2/{domain}/{tenant}/{namespace}/{topic}/namedMessage"


class Name(Model):
    """The name of a delayed message. A path could not hold every name, such as `..`."""

    schedule_key: str


class Window(Model):
    """A range of due times in milliseconds since the epoch. An `untilMs` of 0 means no end."""

    from_ms: Count = 0
    until_ms: Count = 0
    page_size: int = Field(1_000, ge=1, le=10_000)
    page: str = ""


@ROUTES.add("GET", SCHEDULE, ops.RoutedSchedule.list, query=Window)
async def _list(call: Call) -> Schedule:
    """List the delayed messages that are not due yet."""
    found = await call.administration.schedule.list(
        call.topic,
        from_ms=call.query.from_ms,
        until_ms=call.query.until_ms,
        page_size=call.query.page_size,
        page=call.query.page,
    )
    return Schedule(messages=[*map(_shown, found.messages)], next_page=found.next_page)


def _shown(one: ScheduledMessage) -> Scheduled:
    return Scheduled(
        scheduled_id=str(one.scheduled_id),
        deliver_at_ms=one.deliver_at_ms,
        producer_name=one.producer_name,
        publish_time_ms=one.publish_timestamp,
        size_bytes=one.data_bytes,
        key=one.key,
        schedule_key=one.schedule_key,
    )


@ROUTES.add("DELETE", f"{SCHEDULE}/{{scheduled}}", ops.RoutedSchedule.cancel)
async def _cancel(call: Call) -> Outcome:
    """Cancel a delayed message."""
    done = await call.administration.schedule.cancel(
        call.topic, ScheduledId.parse(call.path["scheduled"])
    )
    return Outcome(outcome=done.value)


@ROUTES.add("POST", f"{SCHEDULE}/{{scheduled}}", ops.RoutedSchedule.move, body=Due)
async def _move(call: Call) -> Outcome:
    """Change the delivery time of a delayed message."""
    done = await call.administration.schedule.move(
        call.topic, ScheduledId.parse(call.path["scheduled"]), call.body.deliver_at_ms
    )
    return Outcome(outcome=done.value)


@ROUTES.add("GET", NAMED, ops.RoutedSchedule.find, query=Name)
async def _find(call: Call) -> Scheduled:
    """Find the waiting message that has a name."""
    key = call.query.schedule_key
    if (found := await call.administration.schedule.find(call.topic, key)) is None:
        raise MessageNotFound(f"no message named {quoted(key)} is waiting in {call.topic}")
    return _shown(found)


@ROUTES.add("DELETE", NAMED, ops.RoutedSchedule.cancel_named, query=Name)
async def _cancel_named(call: Call) -> Outcome:
    """Cancel the delayed message that has a name."""
    done = await call.administration.schedule.cancel_named(call.topic, call.query.schedule_key)
    return Outcome(outcome=done.value)


@ROUTES.add("POST", NAMED, ops.RoutedSchedule.move_named, query=Name, body=Due)
async def _move_named(call: Call) -> Outcome:
    """Change the delivery time of the delayed message that has a name."""
    done = await call.administration.schedule.move_named(
        call.topic, call.query.schedule_key, call.body.deliver_at_ms
    )
    return Outcome(outcome=done.value)
