"""Add servers under load, each with a fixed share of a core, and measure the confirmed rate.

    brokers   1, 2 and 4 brokers, with many topics
    bookies   3 and 6 bookies, with many topics
    striped   3 and 6 bookies, with one topic whose `ensemble_size` is 6
    automatic one topic with the policy `auto_resize_partitions` on 4 brokers, in one round

Only the tier that grows is limited. The exit status is 1 if a send fails, a confirmed message is
lost, or stored entries move. The logs stay in build/bench.
"""

import argparse
import asyncio
import json
import sys
import traceback
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from statistics import median
from typing import Any, Final

import uvloop

from bench.limited import automatic
from bench.limited.cluster import LimitedCluster, running
from bench.limited.control_groups import LimitsUnavailable
from bench.limited.load import Load, connected, count_lost, in_background
from bench.limited.results import RESULTS, about, progress, store
from bench.percentiles import Figures, medians
from magnetar.ids import LedgerId
from magnetar.runtime.clock import SystemClock
from metadata.ledgers import LedgerMetadata, LedgerRepository
from metadata.open import open_store
from serverlib.runtime.tcp import TcpNetwork

AUTOMATIC: Final = "automatic"
WARM_UP_S: Final = 3
SAMPLE_S: Final = 5
BUSY_SHARE: Final = 0.85
"""A server that uses this much of its share of a core is a bottleneck."""
PANEL_WIDTH: Final = 300
PLOT_WIDTH: Final = 220
PLOT_HEIGHT: Final = 180
AXIS_Y: Final = 250

Ledgers = dict[LedgerId, LedgerMetadata]


@dataclass(frozen=True, slots=True)
class Part:
    title: str
    tier: str
    servers: tuple[int, ...]
    cores: float
    """The share of each server of the tier."""
    settle_s: int
    """The time from the readiness of new servers to the measurement."""
    pending_batches: tuple[int, ...]
    """Each topic's unconfirmed batches, for each number of servers.

    They grow with the servers, so that each server has the same queue. With a shorter one, fewer
    batches would share a frame or a commit.
    """
    batch_messages: int = 120
    topics: int = 48
    ensemble_size: int = 3

    def names(self, cluster: LimitedCluster) -> tuple[str, ...]:
        return cluster.broker_names if self.tier == "broker" else cluster.bookie_names


PARTS: Final = {
    "brokers": Part(
        "Brokers, 48 topics",
        tier="broker",
        servers=(1, 2, 4),
        cores=0.1,
        settle_s=60,
        pending_batches=(1, 2, 4),
    ),
    "bookies": Part(
        "Bookies, 48 topics",
        tier="bookie",
        servers=(3, 6),
        cores=0.05,
        settle_s=15,
        pending_batches=(2, 4),
    ),
    "striped": Part(
        "Bookies, one striped topic",
        tier="bookie",
        servers=(3, 6),
        cores=0.05,
        settle_s=5,
        pending_batches=(56, 112),
        topics=1,
        ensemble_size=6,
    ),
}


async def _message_ledgers(cluster: LimitedCluster) -> Ledgers:
    session = await open_store(cluster.metadata_url, network=TcpNetwork(), clock=SystemClock())
    try:
        ledgers = LedgerRepository(session).read_all()
        return {ledger.ledger_id: ledger async for ledger in ledgers if not ledger.is_state}
    finally:
        await session.close()


def count_moved(before: Ledgers, after: Ledgers) -> int:
    """Return the number of ledgers that are gone, or whose earlier fragments have other bookies."""
    return sum(
        ledger_id not in after
        or after[ledger_id].fragments[: len(ledger.fragments)] != ledger.fragments
        for ledger_id, ledger in before.items()
    )


async def _sample(cluster: LimitedCluster, load: Load, part: Part, seconds: float) -> Figures:
    figures = await load.measure(seconds)
    if ended := cluster.ended():
        raise RuntimeError("; ".join(ended))
    used = [round(figures[f"{name}_cores"] / part.cores, 2) for name in part.names(cluster)]
    for tier, names in (("brokers", cluster.broker_names), ("bookies", cluster.bookie_names)):
        figures[f"{tier}_cores"] = round(sum(figures.pop(f"{name}_cores") for name in names), 3)
    progress(
        f"{figures['confirmed_per_s']:7,} messages/s; the {part.tier}s use {used} of their shares;"
        f" cores: brokers {figures['brokers_cores']}, bookies {figures['bookies_cores']},"
        f" clients {figures['clients_cores']}"
    )
    return {"servers": len(used), **figures, "min_share": min(used), "max_share": max(used)}


async def _round(cluster: LimitedCluster, part: Part, seconds: float) -> dict[str, Any]:
    add = cluster.add_brokers if part.tier == "broker" else cluster.add_bookies
    async with connected(cluster) as client:
        load = Load(cluster, client, batch_messages=part.batch_messages)
        await load.open(part.topics)
        cluster.limit_cpu(part.names(cluster), part.cores)
        async with in_background(load.consume(), cluster.recycle_page_cache()):
            async with in_background(load.saturate(pending_batches=part.pending_batches[0])):
                await asyncio.sleep(WARM_UP_S)
                steps = [await _sample(cluster, load, part, seconds)]
                before = await _message_ledgers(cluster)
            for count, pending in zip(part.servers[1:], part.pending_batches[1:], strict=True):
                async with in_background(load.saturate(pending_batches=pending)):
                    progress(f"growing to {count} {part.tier}s")
                    await asyncio.to_thread(add, count - len(part.names(cluster)))
                    cluster.limit_cpu(part.names(cluster), part.cores)
                    for _ in range(part.settle_s // SAMPLE_S):
                        await _sample(cluster, load, part, SAMPLE_S)
                    progress("measuring")
                    steps.append(await _sample(cluster, load, part, seconds))
            cluster.limit_cpu(part.names(cluster), None)
            await load.settle()
        progress("reading the confirmed messages back")
        return {
            "ratio": round(steps[-1]["confirmed_per_s"] / steps[0]["confirmed_per_s"], 2),
            **load.counts(),
            "lost": await count_lost(client, load.confirmed()),
            "earlier_ledgers": len(before),
            "moved_ledgers": count_moved(before, await _message_ledgers(cluster)),
            "steps": steps,
        }


def _summary(part: Part, rounds: list[dict[str, Any]]) -> dict[str, Any]:
    steps = [medians(same) for same in zip(*(run["steps"] for run in rounds), strict=True)]
    return {
        "part": asdict(part),
        "ratio": median(run["ratio"] for run in rounds),
        "tier_is_bottleneck": all(step["max_share"] >= BUSY_SHARE for step in steps),
        "steps": steps,
        "rounds": rounds,
    }


def _panel(result: dict[str, Any]) -> list[str]:
    part = result["part"]
    rates = {step["servers"]: step["confirmed_per_s"] for step in result["steps"]}
    linear_per_s = rates[min(rates)] * max(rates) / min(rates)
    scale = PLOT_HEIGHT / max(linear_per_s, *rates.values())
    shapes = [
        f'<text x="{PLOT_WIDTH / 2}" y="44" font-weight="bold">{part["title"]}</text>',
        f'<text x="{PLOT_WIDTH / 2}" y="{AXIS_Y + 34}">'
        f"{part['tier']}s, each with {part['cores']} of a core</text>",
        f'<path d="M0 {AXIS_Y - PLOT_HEIGHT}V{AXIS_Y}H{PLOT_WIDTH}" fill="none" stroke="black"/>',
        f'<path d="M0 {AXIS_Y}l{PLOT_WIDTH} {-linear_per_s * scale:.0f}" stroke="#9aa3ad"'
        ' stroke-dasharray="4"/>',
    ]
    points = []
    for servers, rate in rates.items():
        x = round(servers / max(rates) * PLOT_WIDTH)
        y = round(AXIS_Y - rate * scale)
        points.append(f"{x},{y}")
        shapes += [
            f'<circle cx="{x}" cy="{y}" r="4" fill="#5b3cc4"/>',
            f'<text x="{x + 18}" y="{y + 17}">{rate:,.0f}</text>',
            f'<text x="{x}" y="{AXIS_Y + 16}">{servers:.0f}</text>',
        ]
    return [*shapes, f'<polyline points="{" ".join(points)}" fill="none" stroke="#5b3cc4"/>']


def chart(results: dict[str, Any]) -> str:
    """Return an SVG image of the rate against the servers, with a panel for each part."""
    size = f'width="{len(PARTS) * PANEL_WIDTH}" height="{AXIS_Y + 46}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} style="font: 11px sans-serif">',
        f'<rect {size} fill="white"/>',
        '<text x="8" y="18" font-size="13">Confirmed messages of 1 KB per second. The dashed line'
        " is proportional to the servers.</text>",
    ]
    for index, name in enumerate(name for name in PARTS if name in results):
        lines.append(f'<g transform="translate({index * PANEL_WIDTH + 24})" text-anchor="middle">')
        lines += [*_panel(results[name]), "</g>"]
    return "\n".join([*lines, "</svg>\n"])


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.scale_out",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("parts", nargs="*", default=[*PARTS, AUTOMATIC], help="default: all")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=15, help="length of one measurement")
    parser.add_argument("--cores", type=float, help="each limited server's share of a core")
    parser.add_argument("--settle-s", type=int, help="wait between growing and measuring")
    parser.add_argument("--name", default="scale-out", help="name of the files in bench/results")
    options = parser.parse_args()
    if unknown := set(options.parts) - {*PARTS, AUTOMATIC}:
        parser.error(f"unknown part: {', '.join(sorted(unknown))}")
    return options


def _run_automatic(path: Path, cores: float) -> bool:
    """Store the result and its picture. Return whether the consumer has found a fault."""
    with running(AUTOMATIC, broker_options=automatic.BROKER_OPTIONS) as cluster:
        result = uvloop.run(automatic.run(cluster, cores))
    store(path, AUTOMATIC, {"about": about(), **result})
    path.with_name(f"{path.stem}-{AUTOMATIC}.svg").write_text(automatic.chart(result))
    progress(json.dumps({key: value for key, value in result.items() if key != "samples"}))
    return any(result[fault] for fault in ("lost", "repeated", "out_of_order"))


def main() -> int:
    options = _arguments()
    changes = {key: value for key in ("cores", "settle_s") if (value := getattr(options, key))}
    path = RESULTS / f"{options.name}.json"
    common = {"about": about(), "seconds": options.seconds}
    rounds: dict[str, list[dict[str, Any]]] = {name: [] for name in options.parts}
    summaries = {}
    has_failed = AUTOMATIC in options.parts and _run_automatic(
        path, options.cores or automatic.CORES
    )
    for name in [name for name in options.parts if name in PARTS] * options.rounds:
        part = replace(PARTS[name], **changes)
        progress(f"{name}: round {len(rounds[name]) + 1}")
        with running(name, policies={"ensemble_size": str(part.ensemble_size)}) as cluster:
            try:
                run = uvloop.run(_round(cluster, part, options.seconds))
            except Exception:
                traceback.print_exc()
                has_failed = True
                continue
        progress(json.dumps({key: value for key, value in run.items() if key != "steps"}))
        has_failed |= any(run[fault] for fault in ("failed", "lost", "moved_ledgers"))
        rounds[name].append(run)
        summaries[name] = _summary(part, rounds[name])
        path.with_suffix(".svg").write_text(chart(store(path, name, common | summaries[name])))
    for name, summary in summaries.items():
        rates = {int(step["servers"]): step["confirmed_per_s"] for step in summary["steps"]}
        note = "" if summary["tier_is_bottleneck"] else "; the limited tier was NOT the bottleneck"
        progress(f"{name}: ratio {summary['ratio']}, messages per second {rates}{note}")
    progress("FAILED" if has_failed else "nothing failed, was lost or moved")
    return int(has_failed)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except LimitsUnavailable as error:
        sys.exit(str(error))
