"""Measure an old, large cluster. Build it once, and then run any phases on its folder:

    python -m bench.old_cluster FOLDER build
    python -m bench.old_cluster FOLDER kill-broker restart-bookie lose-bookie restart-all backup
    python -m bench.old_cluster FOLDER verify

Each phase prints a line of JSON. A lost message ends the run with an error.
"""

import argparse
import asyncio
import json
import time
from collections import Counter
from collections.abc import Awaitable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

import uvloop

from bench.old_cluster import data
from bench.old_cluster.phases import PHASES
from bench.old_cluster.servers import LIMIT_S, Servers, running
from bench.old_cluster.traffic import traffic_on
from bench.percentiles import Figures
from magnetar import Client

BOOKIES: Final = 6
BROKERS: Final = 3
CLIENTS: Final = 30
WITHOUT_TRAFFIC: Final = {"build": data.build, "verify": data.verify}


async def _measure(name: str, servers: Servers, phase: Awaitable[Figures]) -> None:
    brokers = servers.cluster.broker_names
    await asyncio.gather(*map(servers.report_of, brokers))
    began_s = time.monotonic()
    requests_before = 0 if name == "restart-all" else servers.zookeeper_requests()
    figures = await asyncio.wait_for(phase, LIMIT_S)
    if dead := [child.name for child in servers.cluster.children.values() if not child.alive]:
        raise RuntimeError(f"these servers ended during {name}: {', '.join(dead)}")
    turn_s, stacks = max([(await servers.report_of(broker))["turn"] for broker in brokers])
    line = {
        "phase": name,
        **figures,
        "seconds": round(time.monotonic() - began_s, 1),
        "zookeeper_requests": servers.zookeeper_requests() - requests_before,
        "longest_turn_ms": round(1000 * turn_s),
        "longest_turn_in": dict(Counter(stacks).most_common(3)),
    }
    print(json.dumps(line), flush=True)


async def _run(servers: Servers, phases: list[str]) -> None:
    folder = servers.cluster.directory
    url = servers.cluster.service_url
    traffic = None
    async with AsyncExitStack() as stack:
        for name in phases:
            if name in WITHOUT_TRAFFIC:
                async with Client(url, operation_timeout_seconds=data.TIMEOUT_MS / 1000) as client:
                    await _measure(name, servers, WITHOUT_TRAFFIC[name](client, folder))
                continue
            if traffic is None:
                active = data.topic_names(folder, per_namespace=1)
                traffic = await stack.enter_async_context(
                    traffic_on(url, active, clients=CLIENTS, subscriptions=1)
                )
            await _measure(name, servers, PHASES[name](servers, traffic))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("folder", type=lambda text: Path(text).resolve())
    parser.add_argument("phases", nargs="+", choices=[*WITHOUT_TRAFFIC, *PHASES])
    parser.add_argument("--namespaces", type=int, default=1_000, help="for build (default: 1,000)")
    options = parser.parse_args()
    size = options.folder / "namespaces"
    if not size.exists():
        if options.phases[0] != "build":
            parser.error(f"{options.folder} has no cluster; begin with the phase build")
        options.folder.mkdir(parents=True, exist_ok=True)
        size.write_text(str(options.namespaces))
    bookies = len([*options.folder.glob("bookie-?")]) or BOOKIES
    with running(
        options.folder, bookies=bookies, brokers=BROKERS, environment={"PROBE_TURNS": "1"}
    ) as servers:
        uvloop.run(_run(servers, options.phases))


if __name__ == "__main__":
    main()
