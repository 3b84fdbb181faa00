"""The report as Markdown, and the same as one HTML file."""

from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from markdown_it import MarkdownIt

from tests.chaos.report.chart import chart, latencies
from tests.chaos.run import Played, Result
from tests.chaos.workload.history import Kind

SHOWN_VIOLATIONS: Final = 10
_HEAD: Final = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Chaos run</title>
<style>
body { font: 15px/1.45 system-ui, sans-serif; max-width: 1100px; margin: 2em auto; color: #2b2b2b }
table { border-collapse: collapse; width: 100% } pre { background: #fee; overflow: auto }
th, td { text-align: left; vertical-align: top; padding: .3em .6em; border-bottom: 1px solid #ddd }
td:nth-last-child(5) { white-space: nowrap } strong { color: #b00 }
</style>
"""
_IMAGE: Final = "![Throughput, latency and faults over time](chart.svg)"


def _verdict(result: Result) -> str:
    return "passed" if result.passed else "FAILED"


def _totals(result: Result) -> str:
    counts = Counter(event.kind for event in result.events)
    return (
        f"{sum(one.outcome == 'passed' for one in result.played)} scenarios with"
        f" {len(result.faults)} faults in {result.seconds} s; {counts[Kind.CONFIRMED]:,} messages"
        f" confirmed, in {result.available_share:.0%} of the seconds; {counts[Kind.REFUSED]:,}"
        " refused by a quota."
    )


def _violations(result: Result) -> list[str]:
    return [
        f"{check.name}: {violation}"
        for check in result.checks
        for violation in check.violations[:SHOWN_VIOLATIONS]
    ]


def summary(result: Result) -> str:
    return "\n".join([*_violations(result), f"{_verdict(result)}: {_totals(result)}"])


def _table(head: list[str], rows: Iterable[Iterable[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows))


def _scenario_row(played: Played, start_s: float, waits: list[tuple[float, float]]) -> list[str]:
    minutes, seconds = divmod(int(played.start_s - start_s), 60)
    longest_s = max(
        (wait_s for sent_s, wait_s in waits if played.start_s <= sent_s < played.end_s), default=0
    )
    faults = "; ".join(
        f"*{fault.kind}* {', '.join(node.name for node in fault.nodes)}"
        f" ({fault.proof or 'no proof'})"
        for fault in played.faults
    )
    return [
        f"{minutes}:{seconds:02}",
        played.site,
        f"{played.scenario.key}: {played.scenario.title}",
        faults,
        f"{longest_s:.2f} s",
        played.outcome,
    ]


def write_report(result: Result, command: str, folder: Path) -> Path:
    """Write report.md, chart.svg and report.html, and return the path of report.html."""
    waits, violations = latencies(result.events), _violations(result)
    markdown = (
        "\n\n".join(
            [
                f"# Chaos run: {_verdict(result)}",
                f"`{command}`",
                _totals(result),
                *(["\n".join(["```", *violations, "```"])] if violations else []),
                _IMAGE,
                "## Checkers",
                _table(
                    ["checker", "what must hold", "violations"],
                    (
                        [
                            one.name,
                            one.claim,
                            f"**{len(one.violations)}**" if one.violations else "0",
                        ]
                        for one in result.checks
                    ),
                ),
                "## Scenarios",
                _table(
                    [
                        "start",
                        "site",
                        "scenario",
                        "faults (proof of effect)",
                        "slowest publish",
                        "outcome",
                    ],
                    (_scenario_row(played, result.start_s, waits) for played in result.played),
                ),
            ]
        )
        + "\n"
    )
    picture = chart(result)
    (folder / "chart.svg").write_text(picture)
    (folder / "report.md").write_text(markdown, "utf-8")
    parts = map(MarkdownIt("js-default").render, markdown.split(_IMAGE))
    (folder / "report.html").write_text(_HEAD + picture.join(parts), "utf-8")
    return folder / "report.html"
