"""Names what a bookie's disk has lost or cannot read, with the cause that the bookie reports."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from broker.service.doctor.findings import CRITICAL, WARNING, Code, magnetar, short_name
from magnetar.admin.inspection_values import Finding
from magnetar.ids import LedgerId
from metadata.bookies import ANY_LEDGER, BookieDamage, BookieRegistration

FEWER_COPIES: Final = "its messages have one copy fewer"


def of_disk(
    bookie: BookieRegistration, topics: Mapping[LedgerId, str], *, is_only_bookie: bool
) -> Iterator[Finding]:
    """`topics` has the topics of the damaged ledgers, as far as they are known."""
    name = f"bookie {bookie.bookie_id}"
    if bookie.limbo and is_only_bookie:
        yield Finding(
            CRITICAL,
            Code.BOOKIE_LOST_DATA,
            f"{name} has lost data (limbo), and there is no other bookie",
            "the topics that were in use cannot be loaded, because their ends are unknown",
            "repair the disk or bring its files back; otherwise start the server once with"
            " --accept-loss, which gives the missing messages up",
        )
    elif bookie.limbo:
        yield Finding(
            WARNING,
            Code.BOOKIE_LOST_DATA,
            f"{name} has lost data (limbo)",
            FEWER_COPIES,
            "keep the other bookies running while it refills itself; its log says what is left",
            magnetar("fsck --repair"),
        )
    for damage in bookie.damage:
        topic = topics.get(damage.ledger_id, "")
        problem = f"{name} {_what(damage, topic)}: {damage.cause}"
        if not is_only_bookie:
            remedy = "check its disk; it replaces the damaged entries with other copies by itself"
            command = magnetar("fsck --repair")
            yield Finding(WARNING, Code.BOOKIE_DAMAGED, problem, FEWER_COPIES, remedy, command)
        elif damage.ledger_id == ANY_LEDGER:
            effect = "the messages that were stored there are missing"
            yield Finding(WARNING, Code.BOOKIE_DAMAGED, problem, effect, "check the disk")
        else:
            yield Finding(
                CRITICAL,
                Code.BOOKIE_DAMAGED,
                problem,
                "there is no other copy, so consumers wait at these entries",
                "check the disk; if the error lasts, restore the topic from a backup, or skip the"
                " messages that its consumers' error names",
                magnetar("doctor", short_name(topic)) if topic else "",
                topic=topic,
            )


def _what(damage: BookieDamage, topic: str) -> str:
    if damage.ledger_id == ANY_LEDGER:
        return "may have lost entries"
    first, last = damage.first_entry, damage.last_entry
    entries = f"entry {first}" if first == last else f"entries {first} to {last}"
    of_topic = f" of {short_name(topic)}" if topic else ""
    return f"cannot serve {entries} in ledger {damage.ledger_id}{of_topic}"
