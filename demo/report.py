"""Reports the result of a run as tables, a JSON file and a summary line."""

import json
from collections.abc import Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path

from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.table import Table

from demo.comparison import Verdict
from demo.steps import Claim
from demo.stream import Counts
from magnetar.admin.placement_values import LedgerPlacement

PHASE_COLUMNS = (
    "", "flights", "time", "per second", "redelivered", "lost", "twice", "disorder",
)  # fmt: skip


def combine(log: Verdict, live: Verdict) -> Verdict:
    """Combine the verdicts of the stored log and of the live consumer.

    A row that never reached the live consumer counts as lost too. A row that reached it again after
    a failover is a redelivery, not a duplicate. Its first delivery must still be in order.
    """
    return Verdict(
        expected=log.expected,
        seen=min(log.seen, live.seen),
        lost=max(log.lost, live.lost),
        duplicated=log.duplicated,
        out_of_order=log.out_of_order + live.out_of_order,
        foreign=log.foreign + live.foreign,
        lost_rows=log.lost_rows or live.lost_rows,
    )


def last_line(verdict: Verdict) -> str:
    return (
        f"lost {verdict.lost}, duplicated {verdict.duplicated}, out of order {verdict.out_of_order}"
    )


def _rate(count: int, seconds: float) -> str:
    return f"{count / seconds:,.0f}" if seconds > 0 else "-"


def show_fragments(
    console: Console, ledgers: Sequence[LedgerPlacement], bookies: Sequence[str], counts: Counts
) -> None:
    """Print one row for each fragment, with a mark under the bookies of its ensemble."""
    killed = {kill.name for kill in counts.kills}
    table = Table("ledger", "entries", box=SIMPLE_HEAD, title="Which bookie has which fragment")
    for name in bookies:
        table.add_column(f"(killed)\n{name}" if name in killed else name, justify="center")
    for ledger in ledgers:
        for fragment in ledger.fragments:
            if fragment.entries:
                last = fragment.first_entry + fragment.entries - 1 if fragment.entries > 0 else "?"
                marks = ("x" if name in fragment.bookies else "" for name in bookies)
                table.add_row(str(ledger.ledger_id), f"{fragment.first_entry} to {last}", *marks)
    console.print()
    console.print(table)


def show(console: Console, counts: Counts, log: Verdict, live: Verdict) -> None:
    """Print one table of the kills, and one of publishing, live consuming and reading back."""
    if counts.kills:
        kills = Table(box=SIMPLE_HEAD)
        for column in ("killed", "pid", "at", "durable by then", "longest silence"):
            kills.add_column(column, justify="left" if column == "killed" else "right")
        for kill in counts.kills:
            kills.add_row(
                f"{kill.role} {kill.name}", str(kill.pid), f"{kill.at_s:.1f} s",
                f"{kill.at_flight:,}", f"{kill.silence_s * 1000:,.0f} ms",
            )  # fmt: skip
        console.print(kills)
    phases = Table(box=SIMPLE_HEAD, pad_edge=False, collapse_padding=True)
    for column in PHASE_COLUMNS:
        phases.add_column(column, justify="right" if column else "left", no_wrap=True)
    phases.add_row(
        "published", f"{counts.acknowledged:,}", f"{counts.publish_s:.1f} s",
        _rate(counts.acknowledged, counts.publish_s), "", "", "", "",
    )  # fmt: skip
    phases.add_row(
        "live", f"{live.seen:,}", f"{counts.live_s:.1f} s",
        _rate(live.seen, counts.live_s), f"{live.duplicated:,}", f"{live.lost:,}", "",
        f"{live.out_of_order:,}",
    )  # fmt: skip
    phases.add_row(
        "read back", f"{log.seen:,}", f"{counts.read_s:.1f} s", _rate(log.seen, counts.read_s), "",
        f"{log.lost:,}", f"{log.duplicated:,}", f"{log.out_of_order:,}",
    )  # fmt: skip
    console.print(phases)
    if log.foreign or live.foreign:
        console.print(f"[red]messages that match no row: {log.foreign + live.foreign}")
    if log.lost_rows:
        console.print(f"[red]first lost rows: {', '.join(map(str, log.lost_rows))}")


def write(
    file: Path, counts: Counts, log: Verdict, live: Verdict, claims: Sequence[Claim], versions: str
) -> None:
    """Write the result to a JSON file."""
    file.parent.mkdir(parents=True, exist_ok=True)
    report = {
        "written": datetime.now(UTC).isoformat(timespec="seconds"),
        "versions": versions,
        "result": asdict(combine(log, live)),
        "clean": combine(log, live).clean and all(claim.holds for claim in claims),
        "claims": [asdict(claim) for claim in claims],
        "published": {"flights": counts.acknowledged, "seconds": round(counts.publish_s, 3)},
        "live": {
            **asdict(live), "redelivered": live.duplicated, "seconds": round(counts.live_s, 3),
        },
        "read_back": {**asdict(log), "seconds": round(counts.read_s, 3)},
        "kills": [asdict(kill) for kill in counts.kills],
    }  # fmt: skip
    file.write_text(json.dumps(report, indent=2) + "\n")
