"""The pause of used topics when their owner is killed, and the cost of an acknowledgement.

    python -m bench.used_topics

Each round measures this tree and the last release, in alternating order and at default settings.
"""

import asyncio
import json
import statistics
import tempfile
from pathlib import Path
from typing import Final

import uvloop

from bench.large_cluster.servers import Servers, running
from bench.large_cluster.traffic import ActiveTopic, Traffic, traffic_on
from bench.peers.servers.magnetar import unpack_last_release
from bench.percentiles import Figures
from server.local.processes import stop

ROUNDS: Final = 3
TOPICS: Final = [f"persistent://public/default/orders-{number}" for number in range(4)]
SUBSCRIPTIONS: Final = 50
MESSAGES: Final = 1_024
"""With this many single sends, a topic remembers as much of its producer as it ever will."""


async def _pause_s(servers: Servers, traffic: Traffic, owner: str, successor: str) -> float:
    await asyncio.to_thread(servers.cluster.start_again, successor)
    await asyncio.sleep(1)
    servers.cluster.kill(owner)
    return await traffic.round()


async def _acknowledgement_us(servers: Servers, traffic: Traffic) -> float:
    async def publish(topic: ActiveTopic) -> None:
        for _ in range(MESSAGES):
            await topic.publish()

    await asyncio.gather(*map(publish, traffic.topics.values()))
    before_s = servers.cpu_s()
    await asyncio.gather(*(topic.consume() for topic in traffic.topics.values()))
    return round(1e6 * (servers.cpu_s() - before_s) / (len(TOPICS) * SUBSCRIPTIONS * MESSAGES), 1)


async def _measure(servers: Servers, *, is_release: bool) -> Figures:
    first, second = servers.cluster.broker_names
    stop([servers.cluster.children[second]])
    url = servers.cluster.service_url
    async with traffic_on(url, TOPICS, clients=1, subscriptions=SUBSCRIPTIONS) as traffic:
        new_s = await _pause_s(servers, traffic, owner=first, successor=second)
        cost_us = await _acknowledgement_us(servers, traffic)
        if is_release:
            return {"release_acknowledgement_us": cost_us}
        await traffic.age((await servers.report_of(second))["until_snapshot"])
        used_s = await _pause_s(servers, traffic, owner=second, successor=first)
    return {"new_pause_s": new_s, "used_pause_s": used_s, "acknowledgement_us": cost_us}


def _round(number: int) -> Figures:
    figures: Figures = {}
    for is_release in (False, True) if number % 2 else (True, False):
        with tempfile.TemporaryDirectory() as name:
            environment = unpack_last_release(Path(name)) if is_release else {}
            with running(Path(name), bookies=3, brokers=2, environment=environment) as servers:
                figures |= uvloop.run(_measure(servers, is_release=is_release))
    figures["pause_ratio"] = round(figures["used_pause_s"] / figures["new_pause_s"], 2)
    release_us = figures["release_acknowledgement_us"]
    figures["acknowledgement_ratio"] = round(figures["acknowledgement_us"] / release_us, 2)
    return figures


def main() -> None:
    rounds = [_round(number) for number in range(ROUNDS)]
    medians = {name: statistics.median(figures[name] for figures in rounds) for name in rounds[0]}
    print(json.dumps({"medians": medians, "rounds": rounds}, indent=1))


if __name__ == "__main__":
    main()
