"""Finds out why a subscription's consumers get no messages, or fall behind."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from broker.service.doctor.findings import (
    ACKNOWLEDGE,
    CRITICAL,
    LAGGING_S,
    NOTE,
    WARNING,
    Code,
    counted,
    duration,
    lifting,
    magnetar,
    short_name,
)
from magnetar.admin.inspection_values import Finding
from magnetar.admin.topic_values import SubscriptionStats, TopicStats
from magnetar.dead_letter import REDRIVE

STALLED_S: Final = 5
"""The age of a backlog from which a reached limit is a problem. Busy consumers touch limits too."""
_LIMITS: Final = ("consumer_bound", "subscription_bound", "flight_bound", "look_ahead_bound")
_PAUSES: Final = ("session_suspended", "held_back", "state_not_durable", "switching")
_FAILURES: Final = ("held_key", "delayed")


def of_subscription(
    topic: TopicStats, stats: SubscriptionStats, now_ms: int, is_partial: bool
) -> Iterator[Finding]:
    """Yield the main reason for a subscription's backlog, or notes on its idle consumers."""
    rules = _Rules(topic, stats, now_ms, is_partial)
    found = rules.of_backlog() if stats.backlog_messages else None
    for one in (found,) if found else rules.of_idle_consumers():
        yield replace(one, subscription=stats.name)


class _Rules:
    def __init__(
        self, topic: TopicStats, stats: SubscriptionStats, now_ms: int, is_partial: bool
    ) -> None:
        self._full = topic.topic
        self._topic = short_name(topic.topic)
        self._stats = stats
        self._name = f"subscription {stats.name!r} of {self._topic}"
        self._reasons = {one.reason: one.text for one in stats.blocked}
        self._age_s = (now_ms - stats.oldest_backlog_ms) / 1000 if stats.oldest_backlog_ms else 0
        at_least = "at least " if is_partial else ""
        self._effect = f"its backlog is {at_least}{counted(stats.backlog_messages, 'message')}"
        if self._age_s >= 1:
            self._effect += f" and {duration(self._age_s)} old"
        self._effect += ", and its space is not freed"

    def _command(self, verb: str) -> str:
        return magnetar(f"admin subscriptions {verb}", self._topic, self._stats.name)

    def _reason(self, codes: tuple[str, ...]) -> str:
        return next(filter(None, map(self._reasons.get, codes)), "")

    def _finding(self, code: Code, problem: str, remedy: str, command: str, from_s: int) -> Finding:
        """Return a warning if the backlog is at least `from_s` old, and otherwise a note."""
        severity = WARNING if self._age_s >= from_s else NOTE
        return Finding(severity, code, f"{self._name} {problem}", self._effect, remedy, command)

    def of_backlog(self) -> Finding | None:
        stats = self._stats
        if text := self._reason(("unreadable",)):
            return Finding(
                CRITICAL,
                Code.MESSAGES_UNREADABLE,
                f"{self._name} is stuck: {text}",
                self._effect,
                "start the bookies that are down, or repair the damaged copies",
                magnetar("fsck --repair"),
            )
        if "no_consumers" in self._reasons:
            return self._without_consumers()
        if text := self._reason(("unassigned_range",)):
            return self._finding(
                Code.NO_CONSUMERS,
                f"has keys that wait: {text}",
                "start a consumer for these ranges, or widen the ranges of the others",
                self._command("stats"),
                from_s=0,
            )
        if text := self._reason(_PAUSES):
            remedy = "wait, or reload the topic"
            unload = magnetar("admin topics unload", self._topic)
            return self._finding(
                Code.DELIVERY_PAUSED, f"is paused: {text}", remedy, unload, STALLED_S
            )
        if text := self._reason(("dispatch_rate",)):
            remedy, lift = "raise or remove the limit", lifting(text, self._full)
            return self._finding(Code.RATE_LIMITED, f"is throttled: {text}", remedy, lift, 0)
        if text := self._reason(_FAILURES):
            return self._finding(
                Code.MESSAGES_FAILING,
                f"has failing messages: {text}",
                "fix the consumer, or give it a dead-letter policy",
                self._command("peek"),
                STALLED_S if "held_key" in self._reasons else LAGGING_S,
            )
        if text := self._reason(_LIMITS):
            return self._not_acknowledging(text, STALLED_S)
        if self._age_s < STALLED_S:
            return None
        if (text := self._reason(("resized",))) and "no_permits" not in self._reasons:
            return self._not_acknowledging(text, STALLED_S)
        is_held_back = "open_transaction" in self._reasons and "no_permits" not in self._reasons
        if is_held_back and not stats.unacknowledged_messages:
            return None  # `transaction_rules` names the cause
        if is_held_back or stats.unacknowledged_messages == stats.backlog_messages:
            held = counted(stats.unacknowledged_messages, "message")
            return self._not_acknowledging(f"its consumers hold {held}", LAGGING_S)
        text = self._reason(("no_permits", "consumer_crowded", "draining_key"))
        return self._finding(
            Code.CONSUMERS_SLOW,
            f"falls behind, because {text or 'its consumers are too slow'}",
            "add consumers, or make them faster",
            self._command("stats"),
            LAGGING_S,
        )

    def _not_acknowledging(self, text: str, from_s: int) -> Finding:
        return self._finding(
            Code.NOT_ACKNOWLEDGING,
            f"waits for acknowledgements: {text}",
            ACKNOWLEDGE,
            self._command("stats"),
            from_s,
        )

    def _without_consumers(self) -> Finding:
        stats = self._stats
        if stats.name == REDRIVE:
            listing = magnetar("dlq list", self._topic)
            return Finding(
                WARNING,
                Code.DEAD_LETTERS_WAITING,
                f"{self._topic} holds {counted(stats.backlog_messages, 'dead letter')}",
                "they stay there until someone deals with them",
                f"see why they failed with `{listing}`, fix the cause, and redrive them; if they"
                f" are not dead letters, delete the subscription {REDRIVE!r}",
                magnetar("dlq redrive", self._topic),
            )
        away = [one.name for one in stats.members if one.backlog_messages and not one.consumers]
        options = {"member": away[0]} if away else {}
        return self._finding(
            Code.NO_CONSUMERS,
            f"has no consumer for its member {away[0]!r}" if away else "has no consumer",
            "start its consumer; or, if nobody needs these messages, delete the subscription",
            magnetar("admin subscriptions delete", self._topic, stats.name, **options),
            LAGGING_S if stats.replicated else 0,  # its consumers may be at another site
        )

    def of_idle_consumers(self) -> Iterator[Finding]:
        stats = self._stats
        active = {one.name for one in stats.consumers if one.active}
        if standby := sorted({one.name for one in stats.consumers} - active):
            yield Finding(
                NOTE,
                Code.STANDBY_CONSUMERS,
                f"{self._name} is a failover subscription, and {standby[0]!r} is on standby",
                "only the active consumer of each partition gets messages",
                "use a shared subscription to spread the messages",
                self._command("stats"),
            )
        wanted = " and ".join(filter(None, (stats.tags.strip("* "), stats.filter)))
        if wanted and stats.consumers and not stats.outgoing.messages:
            yield Finding(
                NOTE,
                Code.FILTERED,
                f"{self._name} has had no message that passes its filter: {wanted}",
                "the other messages count as acknowledged",
                "compare the filter with the tags and properties of the messages",
                magnetar("read --details", self._topic, count="5"),
            )
