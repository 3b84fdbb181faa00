"""Names what a bookie's disk has lost or cannot read, with the cause that the bookie reports."""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from broker.service.doctor.findings import CRITICAL, WARNING, FindingCode, magnetar, short_name
from magnetar.admin.inspection_values import Finding
from magnetar.ids import LedgerId
from metadata.bookies import ANY_LEDGER, BookieDamage, BookieRegistration

FEWER_COPIES: Final = "its messages have one copy fewer"


class DamagedLedger(NamedTuple):
    """What the metadata says about a ledger with damaged entries."""

    topic: str = ""
    is_state_ledger: bool = False
    last_entry: int | None = None
    """Its last entry, if it is closed."""


def of_disk(
    bookie: BookieRegistration, ledgers: Mapping[LedgerId, DamagedLedger], *, is_only_bookie: bool
) -> Iterator[Finding]:
    name = f"bookie {bookie.bookie_id}"
    if bookie.limbo and is_only_bookie:
        yield Finding(
            CRITICAL,
            FindingCode.BOOKIE_LOST_DATA,
            f"{name} has lost data (limbo), and there is no other bookie",
            "the topics that were in use cannot be loaded, because their ends are unknown",
            "repair the disk or bring its files back; otherwise start the server once with"
            " --accept-loss, which gives the missing messages up",
        )
    elif bookie.limbo:
        yield Finding(
            WARNING,
            FindingCode.BOOKIE_LOST_DATA,
            f"{name} has lost data (limbo)",
            FEWER_COPIES,
            "keep the other bookies running while it refills itself; its log says what is left",
            magnetar("fsck --repair"),
        )
    for damage in bookie.damage:
        ledger = ledgers.get(damage.ledger_id, DamagedLedger())
        problem = f"{name} {_what(damage, ledger)}: {damage.cause}"
        content = "subscriptions and acknowledgements" if ledger.is_state_ledger else "messages"
        if not is_only_bookie:
            remedy = "check its disk; it replaces the damaged entries with other copies by itself"
            command = magnetar("fsck --repair")
            yield Finding(
                WARNING, FindingCode.BOOKIE_DAMAGED, problem, FEWER_COPIES, remedy, command
            )
        elif damage.ledger_id == ANY_LEDGER:
            effect = "the messages that were stored there are missing"
            yield Finding(WARNING, FindingCode.BOOKIE_DAMAGED, problem, effect, "check the disk")
        elif ledger.last_entry is not None and damage.first_entry > ledger.last_entry:
            effect = f"the ledger was closed without these entries, so their {content} are lost"
            yield Finding(
                WARNING,
                FindingCode.BOOKIE_DAMAGED,
                problem,
                effect,
                "check the disk",
                topic=ledger.topic,
            )
        else:
            yield Finding(
                CRITICAL,
                FindingCode.BOOKIE_DAMAGED,
                problem,
                f"there is no other copy of these {content}, so the topic's consumers wait",
                "check the disk; if the error lasts, restore the topic from a backup, or give these"
                f" {content} up: start the server once with --accept-loss if the topic does not"
                " load, and skip what a consumer's error names",
                magnetar("doctor", short_name(ledger.topic)) if ledger.topic else "",
                topic=ledger.topic,
            )


def _what(damage: BookieDamage, ledger: DamagedLedger) -> str:
    if damage.ledger_id == ANY_LEDGER:
        return "may have lost entries"
    first, last = damage.first_entry, damage.last_entry
    entries = f"entry {first}" if first == last else f"entries {first} to {last}"
    kind = "state ledger" if ledger.is_state_ledger else "ledger"
    of_topic = f" of {short_name(ledger.topic)}" if ledger.topic else ""
    return f"cannot serve {entries} in {kind} {damage.ledger_id}{of_topic}"
