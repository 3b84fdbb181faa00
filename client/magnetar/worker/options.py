"""The options of a handler, and their checks at the place where it is declared."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import fields
from difflib import get_close_matches
from typing import Any, Final, TypedDict

from magnetar.argument_range import check_range
from magnetar.dead_letter_policy import DeadLetterPolicy
from magnetar.enums import ConsumerType, InitialPosition
from magnetar.errors import InvalidArgument
from magnetar.interceptors import Interceptor, check_interceptors
from magnetar.many_topics.topic_choice import TopicPattern, Topics, chosen_topics
from magnetar.receiving.consumer_options import ConsumerOptions
from magnetar.redelivery_backoff import Delay, RedeliveryBackoff
from magnetar.schema import Schema
from magnetar.topic import TopicName

MAX_CONCURRENCY: Final = 100_000


class HandlerOptions(TypedDict, total=False):
    """The options of `App.on` and `App.function`. See `Client.on` and `Client.subscribe`."""

    concurrency: int
    stop_timeout_s: float
    schema: Schema | None
    consumer_type: ConsumerType
    initial_position: InitialPosition
    consumer_name: str
    receiver_queue_size: int | None
    negative_ack_redelivery_delay_ms: int
    redelivery_backoff: RedeliveryBackoff | Sequence[Delay] | None
    unacked_messages_timeout_ms: int
    ack_grouping_time_ms: int | None
    hold_failed_keys: bool | None
    dead_letter_policy: DeadLetterPolicy | None
    filter: str
    tags: str
    replace_filter: bool
    interceptors: Sequence[Interceptor]
    replicate_subscription_state_enabled: bool
    read_compacted: bool


def check_options(subscription: str, options: HandlerOptions) -> None:
    known = HandlerOptions.__optional_keys__
    for name in options.keys() - known:
        hint = "".join(f"; did you mean {one}?" for one in get_close_matches(name, known, 1))
        raise InvalidArgument(
            f"unknown option {name!r}{hint or '; use one of: ' + ', '.join(sorted(known))}"
        )
    check_range("concurrency", options.get("concurrency", 1), 1, MAX_CONCURRENCY)
    if not options.get("stop_timeout_s", 0) >= 0:
        raise InvalidArgument("stop_timeout_s must be at least 0")
    if not isinstance(options.get("dead_letter_policy"), DeadLetterPolicy | None):
        raise InvalidArgument(
            "invalid dead_letter_policy; write DeadLetterPolicy(max_deliveries=3)"
        )
    check_interceptors(options.get("interceptors", ()))
    shared = {one.name for one in fields(ConsumerOptions)}
    given: dict[str, Any] = {name: value for name, value in options.items() if name in shared}
    ConsumerOptions(subscription_name=subscription, **given)


def overlap(topics: Topics, chosen: tuple[TopicName, ...] | TopicPattern) -> bool:
    other = chosen_topics(topics, None)
    if isinstance(other, TopicPattern) or isinstance(chosen, TopicPattern):
        return other == chosen
    return not set(other).isdisjoint(chosen)


def check_no_loop(chosen: tuple[TopicName, ...] | TopicPattern, output: str) -> None:
    if isinstance(chosen, TopicPattern):
        try:
            loops = re.fullmatch(chosen.expression, output) is not None
        except re.error:  # the broker's syntax is RE2
            loops = False
    else:
        loops = any(name.base.full == output for name in chosen)
    if loops:
        raise InvalidArgument(
            f"the output {output} is also an input, so the function would handle its own results;"
            " choose another topic"
        )
