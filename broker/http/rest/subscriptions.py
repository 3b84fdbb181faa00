"""Routes about subscriptions."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from broker.administration.interface import SubscriptionOperations
from broker.administration.limits import PEEK_MESSAGES_MAX
from broker.http.rest.messages import message_response, place_of
from broker.http.rest.models import Force, Model, Page, Position, ResetPosition
from broker.http.rest.paging import Listed, page_of
from broker.http.rest.route import BYTES, Call, Route
from magnetar.enums import InitialPosition
from magnetar.errors import InvalidArgument, MagnetarError, MessageNotFound, NotSupported

TOPIC: Final = "/admin/v2/{domain}/{tenant}/{namespace}/{topic}"
SUBSCRIPTION: Final = f"{TOPIC}/subscription/{{subscription}}"


class Replicated(Model):
    """Whether its acknowledgements go to the topic's other clusters."""

    replicated: bool = False


def _of(call: Call) -> SubscriptionOperations:
    return call.administration.topics.subscriptions


async def _list(call: Call) -> Listed:
    return page_of(await _of(call).list(call.topic), call.query)


async def _create(call: Call) -> None:
    name = call.path["subscription"]
    await _of(call).create(call.topic, name, place_of(call.body, call.topic))
    if call.query.replicated:
        try:
            await _of(call).replicate(call.topic, name)
        except MagnetarError:
            with suppress(MagnetarError):
                await _of(call).delete(call.topic, name)
            raise


async def _delete(call: Call) -> None:
    await _of(call).delete(call.topic, call.path["subscription"], call.query.force)


async def _skip_all(call: Call) -> None:
    await _of(call).clear_backlog(call.topic, call.path["subscription"])


async def _skip(call: Call) -> None:
    await _of(call).skip(call.topic, call.path["subscription"], call.path["messages"])


async def _expire(call: Call) -> None:
    await _of(call).expire(call.topic, call.path["subscription"], call.path["seconds"] * 1_000)


async def _expire_all(call: Call) -> None:
    for name in await _of(call).list(call.topic):
        await _of(call).expire(call.topic, name, call.path["seconds"] * 1_000)


async def _reset_to_time(call: Call) -> None:
    time_ms = call.path["milliseconds"]
    await _of(call).seek(call.topic, call.path["subscription"], time_ms or InitialPosition.Earliest)


async def _reset_to_message(call: Call) -> None:
    if isinstance(call.body, ResetPosition) and call.body.excluded:
        raise NotSupported(
            "a subscription goes on at a message, not behind it: name the next one, and leave out"
            " `excluded`"
        )
    await _of(call).seek(call.topic, call.path["subscription"], place_of(call.body, call.topic))


async def _is_replicated(call: Call) -> dict[str, bool]:
    return {call.topic: (await _of(call).stats(call.topic, call.path["subscription"])).replicated}


async def _replicate(call: Call) -> None:
    if call.body:
        await _of(call).replicate(call.topic, call.path["subscription"])
    elif (await _is_replicated(call))[call.topic]:
        raise NotSupported("a subscription stays replicated until it is deleted")


async def _peek(call: Call) -> object:
    number = call.path["number"]
    if not 1 <= number <= PEEK_MESSAGES_MAX:
        raise InvalidArgument(f"messages are counted from 1 to {PEEK_MESSAGES_MAX}")
    found = await _of(call).peek(call.topic, call.path["subscription"], number)
    if len(found) < number:
        raise MessageNotFound(
            f"{call.path['subscription']} of {call.topic} has {len(found)} messages to look at, so"
            f" there is no number {number}"
        )
    return message_response(found[number - 1])


ROUTES: Final = (
    Route(
        "GET",
        f"{TOPIC}/subscriptions",
        "subscriptions.list",
        "Subscriptions of a topic",
        _list,
        response=list[str],
        query=Page,
    ),
    Route(
        "PUT",
        SUBSCRIPTION,
        "subscriptions.create",
        "Create a subscription; without a body it begins behind the last message",
        _create,
        body=Position | None,
        query=Replicated,
    ),
    Route(
        "DELETE",
        SUBSCRIPTION,
        "subscriptions.delete",
        "Delete a subscription",
        _delete,
        query=Force,
    ),
    Route(
        "POST",
        f"{SUBSCRIPTION}/skip_all",
        "subscriptions.clear_backlog",
        "Acknowledge everything there is now",
        _skip_all,
    ),
    Route(
        "POST",
        f"{SUBSCRIPTION}/skip/{{messages}}",
        "subscriptions.skip",
        "Acknowledge the next messages, of each partition so many",
        _skip,
    ),
    Route(
        "POST",
        f"{SUBSCRIPTION}/expireMessages/{{seconds}}",
        "subscriptions.expire",
        "Acknowledge what was stored longer ago",
        _expire,
    ),
    Route(
        "POST",
        f"{TOPIC}/all_subscription/expireMessages/{{seconds}}",
        "subscriptions.expire",
        "The same for every subscription",
        _expire_all,
    ),
    Route(
        "POST",
        f"{SUBSCRIPTION}/resetcursor/{{milliseconds}}",
        "subscriptions.seek",
        "Go on with the first message stored at or after a time",
        _reset_to_time,
    ),
    Route(
        "POST",
        f"{SUBSCRIPTION}/resetcursor",
        "subscriptions.seek",
        "Go on at a message",
        _reset_to_message,
        body=ResetPosition,
    ),
    Route(
        "GET",
        f"{SUBSCRIPTION}/replicatedSubscriptionStatus",
        "subscriptions.stats",
        "Whether the subscription is replicated",
        _is_replicated,
        response=dict[str, bool],
    ),
    Route(
        "POST",
        f"{SUBSCRIPTION}/replicatedSubscriptionStatus",
        "subscriptions.replicate",
        "Replicate the subscription to the topic's other clusters",
        _replicate,
        body=bool,
    ),
    Route(
        "GET",
        f"{SUBSCRIPTION}/position/{{number}}",
        "subscriptions.peek",
        "The payload of the Nth message that is not acknowledged, from 1",
        _peek,
        response=bytes,
        media=BYTES,
    ),
)
