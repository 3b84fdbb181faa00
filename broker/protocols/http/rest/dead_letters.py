"""Routes that list dead letters and redrive (republish) them. Pulsar has no equivalent."""

from typing import Final

from pydantic import Field

from broker.api.requests import RedriveRequest
from broker.protocols.http.rest.messages import position_of
from broker.protocols.http.rest.models import Model, Position
from broker.protocols.http.rest.route import Call, RouteTable
from broker.service.administration import operations as ops
from broker.service.administration.limits import PEEK_MESSAGES_MAX
from magnetar.dead_letter import REDRIVE, DeadLetter

ROUTES: Final = RouteTable()
STALL_TIMEOUT_S: Final = 30.0
"""Republishing dead letters stops after this many seconds without progress.

The value is below the default timeout of an admin call, so the client still gets a result.
"""


class Redrive(Model):
    """The options for republishing dead letters.

    If `to` is empty, each message returns only to the subscription that failed it.
    """

    to: str = ""
    subscription: str = REDRIVE
    max_messages: int = Field(default=1_000, ge=1, le=100_000)


class Redriven(Model):
    """The message counts after republishing dead letters.

    Messages that were not moved stay in the dead-letter topic, and `problem` gives the reason.
    """

    moved: int
    without_target: int
    refused: int
    problem: str
    targets: dict[str, int]


class Oldest(Model):
    """The query parameters for listing the oldest dead letters that are not yet acknowledged."""

    subscription: str = REDRIVE
    max_messages: int = Field(default=100, ge=1, le=PEEK_MESSAGES_MAX)


class Letter(Model):
    """The origin and failure reason of a dead letter.

    `position` says where the message is stored in the dead-letter topic.
    """

    position: Position
    topic: str
    subscription: str
    attempts: int
    reason: str
    failed_at_ms: int


@ROUTES.add(
    "GET",
    "/admin/v2/{domain}/{tenant}/{namespace}/{topic}/deadLetters",
    ops.Subscriptions.peek,
    query=Oldest,
    subscription=lambda query, _body: query.subscription,
)
async def _list(call: Call) -> list[Letter]:
    """List the oldest dead letters that have not been redriven."""
    found = await call.administration.subscriptions.peek(
        call.topic, call.query.subscription, call.query.max_messages
    )
    return [
        Letter(
            position=position_of(message.message_id),
            topic=letter.topic,
            subscription=letter.subscription,
            attempts=letter.attempts,
            reason=letter.reason,
            failed_at_ms=letter.failed_at_ms,
        )
        for message in found
        if (letter := DeadLetter.of(message.properties))
    ]


@ROUTES.add(
    "POST",
    "/admin/v2/{domain}/{tenant}/{namespace}/{topic}/redrive",
    ops.DeadLetters.redrive,
    body=Redrive | None,
    subscription=lambda _query, body: (body or Redrive()).subscription,
)
async def _redrive(call: Call) -> Redriven:
    """Redrive messages from a dead-letter topic; repeat until none are moved."""
    wanted: Redrive = call.body or Redrive()
    done = await call.administration.dead_letters.redrive(
        RedriveRequest(
            call.topic,
            wanted.subscription,
            wanted.to,
            max_messages=wanted.max_messages,
            stall_timeout_s=STALL_TIMEOUT_S,
        ),
    )
    return Redriven(
        moved=done.moved,
        without_target=done.without_target,
        refused=done.refused,
        problem=done.problem,
        targets=done.targets,
    )
