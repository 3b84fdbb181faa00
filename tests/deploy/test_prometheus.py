"""A real Prometheus scrapes a cluster with the shipped configuration, evaluates the alert rules,
and has data for every panel of the dashboards."""

import asyncio
import re
from contextlib import closing
from pathlib import Path
from typing import Any

import aiohttp
import confluent_kafka
import pytest
import yaml

from magnetar import Client, MessageId
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from server.local.processes import start, stop
from tests.deploy.dashboards import DEPLOY, dashboard_queries
from tests.deploy.worker import worker_on
from tests.programs import needs
from tests.server.commands import succeed

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs("prometheus")]

ROUNDS = 60
PULSAR_QUERIES = (
    'sum(pulsar_rate_in{cluster=~".+", namespace=~"public/default"}) by (cluster, namespace) > 0',
    'sum(pulsar_entry_size_le_128{cluster=~".+", topic=~".+/t"}) / 60.0',
    'sum(rate(bookie_WRITE_BYTES{cluster=~".+"}[30s])) > 0',
    'sum(irate(bookkeeper_server_ADD_ENTRY_count{cluster=~".+", success="true"}[30s]))',
    'avg(bookkeeper_server_ADD_ENTRY_REQUEST{success="true", quantile="0.99"}) > 0',
)
"""Of the kinds that Pulsar's dashboards make."""


def configuration(cluster: ProcessCluster, worker_port: int, folder: Path) -> str:
    shipped = yaml.safe_load((DEPLOY / "prometheus/prometheus.yml").read_text())
    shipped["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    shipped["rule_files"] = [str(DEPLOY / "prometheus" / name) for name in shipped["rule_files"]]
    servers, workers = shipped["scrape_configs"]
    [file] = servers["file_sd_configs"][0]["files"]
    (folder / file).write_text(succeed("cluster", "targets", "--metadata", cluster.metadata_url))
    workers["static_configs"] = [{"targets": [f"{LOOPBACK}:{worker_port}"]}]
    return yaml.safe_dump(shipped)


async def ask(http: aiohttp.ClientSession, path: str, **parameters: str) -> Any:
    async with http.get(f"/api/v1/{path}", params=parameters) as answer:
        assert answer.status == 200, (parameters, await answer.text())
        return (await answer.json())["data"]


async def has_data(http: aiohttp.ClientSession, query: str) -> bool:
    query = re.sub(r"\$\w+", ".*", query.replace("$__rate_interval", "1m"))
    found = await ask(http, "query", query=query)
    return any(one["value"][1] != "NaN" for one in found["result"])


def group_member(cluster: ProcessCluster) -> confluent_kafka.Consumer:
    settings = {"bootstrap.servers": cluster.kafka_servers, "group.id": "g", "log_level": 0}
    return confluent_kafka.Consumer(settings | {"auto.commit.interval.ms": 500})


async def without_data(
    client: Client, member: confluent_kafka.Consumer, http: aiohttp.ClientSession, wanted: list[str]
) -> list[str]:
    """Keep the cluster busy until all queries have data; returns those that never do."""
    await client.admin.policies.set({"subscription_dispatch_rate_messages": 1}, topic="t")
    await client.subscribe("t", "s")
    producer = await client.create_producer("t")
    member.subscribe(["t"])
    for _ in range(ROUNDS):
        member.consume(100, 0)
        await (await producer.send_many([b"m"] * 10))
        await (await client.create_producer("cold")).send(b"m")
        await client.admin.topics.unload("cold")  # so that the bookies are read
        async with await client.create_reader("cold", MessageId.earliest) as reader:
            await reader.read_next(30_000)
        wanted = [query for query in wanted if not await has_data(http, query)]
        if not wanted:
            break
        await asyncio.sleep(1)
    return wanted


async def test_every_panel_has_data_and_every_rule_evaluates(tmp_path: Path) -> None:
    address, worker_port = f"{LOOPBACK}:{free_port()}", free_port()
    wanted = [*dashboard_queries(), *PULSAR_QUERIES, 'ALERTS{alertname="MagnetarRateLimitReached"}']
    with ProcessCluster(
        tmp_path / "cluster", brokers=1, kafka=True, broker_options=["--set", "metrics.topics=10"]
    ) as cluster:
        (tmp_path / "prometheus.yml").write_text(configuration(cluster, worker_port, tmp_path))
        prometheus = start(
            "prometheus",
            [
                "prometheus",
                f"--config.file={tmp_path}/prometheus.yml",
                f"--storage.tsdb.path={tmp_path}/series",
                f"--web.listen-address={address}",
            ],
            tmp_path / "prometheus.log",
            {},
        )
        try:
            prometheus.wait_until_ready("ready to receive web requests")
            async with (
                Client(cluster.service_url) as client,
                worker_on(cluster.service_url, "cold", worker_port),
                aiohttp.ClientSession(f"http://{address}") as http,
            ):
                with closing(group_member(cluster)) as member:
                    assert await without_data(client, member, http, wanted) == []
                [group] = (await ask(http, "rules"))["groups"]
                up = (await ask(http, "query", query="count by (job) (up == 1)"))["result"]
        finally:
            stop([prometheus])

    assert {one["metric"]["job"]: int(one["value"][1]) for one in up} == {
        "magnetar-brokers": 1,
        "magnetar-bookies": len(cluster.bookie_names),
        "magnetar-workers": 1,
    }
    assert {rule["health"] for rule in group["rules"]} == {"ok"}
    assert [rule["name"] for rule in group["rules"] if rule["state"] == "firing"] == []
