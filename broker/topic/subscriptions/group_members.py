"""The members of a consumer group, which may have different filters during a deployment.

While they differ, dispatch reads what any of the filters matches (H6). Each pull session then keeps
what its own filter matches, and leaves the rest to the others (`broker.topic.pulling.own_filter`).
No filter is stored meanwhile, so the topic's next owner skips nothing until the members are back.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import replace
from typing import Final, Protocol

from broker.api.requests import HoldFailedKeys, OpenConsumer, SubscriptionKind
from broker.selector import AnyFilter, FilterSyntaxError, MessageFilter
from broker.topic.dispatch.consumer_session import ConsumerSession
from broker.topic.dispatch.dispatcher import Dispatcher
from broker.topic.log.topic_log import TopicLog
from broker.topic.on_done import OnDone
from broker.topic.state.cursor import Cursor
from broker.topic.state.state_records import FilterSet, StateRecord
from broker.topic.subscriptions.expected_consumers import ExpectedConsumers
from broker.topic.subscriptions.subscription_filter import SubscriptionFilter
from magnetar.errors import ConnectionFailed, ConsumerBusy, MagnetarError
from metadata.subscriptions import SubscriptionSettings

MAX_FILTERS: Final = 8
_GROUP_ORDERS: Final = (HoldFailedKeys.FIFO, HoldFailedKeys.PASS)


class MembersHost(Protocol):
    """The members of `Subscription` that `GroupMembers` uses."""

    name: str
    kind: SubscriptionKind
    durable: bool
    deleted: bool
    cursor: Cursor
    dispatcher: Dispatcher
    filter: SubscriptionFilter
    expected: ExpectedConsumers

    @property
    def consumers(self) -> list[ConsumerSession]: ...

    @property
    def in_use(self) -> bool: ...

    @property
    def settings(self) -> SubscriptionSettings: ...

    def disconnect(self, session: ConsumerSession, error: MagnetarError) -> None: ...

    def write_state(self, record: StateRecord, on_done: OnDone) -> None: ...


class GroupMembers:
    """A subscription's consumers that have `OpenConsumer.is_group_member`, with their filters."""

    def __init__(self, subscription: MembersHost, log: TopicLog) -> None:
        self._subscription = subscription
        self._log = log
        self.filters: dict[ConsumerSession, MessageFilter | None] = {}
        self._counts: Counter[MessageFilter | None] = Counter()
        self._applied: frozenset[MessageFilter | None] = frozenset()
        self._changed_at = 0
        """Messages before this offset may have been read with other filters than the applied."""

    @property
    def is_mixed(self) -> bool:
        """Whether dispatch may send a message to a consumer whose filter rejects it."""
        return len(self._applied) > 1 or self._subscription.cursor.floor < self._changed_at

    def settings_with(
        self, request: OpenConsumer, wanted: SubscriptionSettings
    ) -> SubscriptionSettings | None:
        """Return the settings after a member joins, or None if `agreed_settings` must decide.

        If the order changes, the other members are disconnected, and retry their calls. Raises
        ConsumerBusy.
        """
        subscription, current = self._subscription, self._subscription.settings
        if not (request.is_group_member and self._has_only_members()):
            if self.is_mixed:
                raise ConsumerBusy(
                    f"the consumers of subscription {subscription.name!r} are changing its filter;"
                    " try again once they all have the same one"
                )
            return None
        self._check_room(request.filter)
        if wanted.hold_failed_keys != current.hold_failed_keys:
            for member in [*self.filters]:
                if self.is_mixed:  # the first to return must not skip the messages of the others
                    subscription.expected.expect()
                subscription.disconnect(member, ConnectionFailed("the group's order has changed"))
        if not subscription.in_use:
            return wanted
        return replace(wanted, tags=current.tags, expression=current.expression)

    def add(self, session: ConsumerSession, wanted: MessageFilter | None) -> None:
        self.filters[session] = wanted
        self._counts[wanted] += 1
        self.apply()

    def change(self, session: ConsumerSession, wanted: MessageFilter | None) -> None:
        """Replace a member's filter. It keeps its messages. Raises ConsumerBusy."""
        if not self._has_only_members():
            raise ConsumerBusy(
                f"cannot change the filter of subscription {self._subscription.name!r}: consumers"
                " of another protocol use it; close them first"
            )
        self._check_room(wanted)
        self._counts -= Counter([self.filters[session]])
        self.add(session, wanted)

    def remove(self, session: ConsumerSession) -> bool:
        """Forget a consumer that has left. Return whether dispatch must start again."""
        if session not in self.filters:
            return False
        self._counts -= Counter([self.filters.pop(session)])
        if self.filters:
            self.apply()
            return False
        was_mixed = self.is_mixed
        self._applied, self._changed_at = frozenset(), 0
        return was_mixed

    def apply(self) -> None:
        """Make dispatch read what any member wants, and store their filter if all have the same."""
        subscription, filters = self._subscription, {*self._counts}
        if not filters:
            return
        if subscription.expected:  # the stored filter stands for theirs
            with suppress(FilterSyntaxError):
                filters.add(subscription.filter.compiled())
        if filters == self._applied:
            return
        if self._applied:
            self._changed_at = self._log.end_ordinal
        self._applied = frozenset(filters)
        if len(filters) == 1:
            [only] = filters
            subscription.dispatcher.reader.filter = only
            self._store(only)
        else:
            union = None if None in filters else AnyFilter(filter(None, filters))
            subscription.dispatcher.reader.filter = union
            self._store(None)

    def _store(self, wanted: MessageFilter | None) -> None:
        subscription = self._subscription
        with suppress(FilterSyntaxError):
            if subscription.filter.compiled() == wanted:
                return
        texts = (wanted.tags_text, wanted.expression_text) if wanted else ("", "")
        subscription.filter.restore(record := FilterSet(subscription.name, *texts))
        if subscription.durable and not subscription.deleted:
            subscription.write_state(record, lambda _error: None)

    def _has_only_members(self) -> bool:
        subscription = self._subscription
        if len(subscription.consumers) > len(self.filters):
            return False
        is_group = subscription.settings.hold_failed_keys in _GROUP_ORDERS
        return not subscription.expected or (
            is_group and subscription.kind is SubscriptionKind.SHARED
        )

    def _check_room(self, wanted: MessageFilter | None) -> None:
        if wanted not in self._counts and len(self._counts) >= MAX_FILTERS:
            raise ConsumerBusy(
                f"the consumers of group {self._subscription.name!r} already have {MAX_FILTERS}"
                " different filters; use one of those, or another group"
            )
