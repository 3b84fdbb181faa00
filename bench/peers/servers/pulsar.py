"""Pulsar with ZooKeeper, three bookies and a broker. Two of three bookies sync each message."""

import json
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from bench.peers.servers import (
    System,
    run_tool,
    start_server,
    start_zookeeper,
    wait_for_port,
    wait_until,
    write_properties,
)
from bench.peers.servers.java import download, java
from bench.peers.workloads import SUBSCRIPTION
from server.local.ports import LOOPBACK, free_port

VERSION: Final = "4.2.4"
_OPENED: Final = (
    *("java.base/java.lang", "java.base/java.nio", "java.base/jdk.internal.misc"),
    *("java.base/jdk.internal.platform", "java.base/sun.net", "java.base/sun.nio.ch"),
    "java.management/sun.management",
)
_DRIVER: Final = "org.apache.pulsar.metadata.bookkeeper.PulsarMetadata"
OPTIONS: Final = (
    *(f"--add-opens={package}=ALL-UNNAMED" for package in _OPENED),
    "-XX:MaxGCPauseMillis=10",
    "-Dio.netty.tryReflectionSetAccessible=true",
    "-Dio.netty.leakDetectionLevel=disabled",
    f"-Dbookkeeper.metadata.bookie.drivers={_DRIVER}BookieDriver",
    f"-Dbookkeeper.metadata.client.drivers={_DRIVER}ClientDriver",
)


def download_server() -> str:
    """Return the class path."""
    return download(
        f"pulsar-{VERSION}",
        f"org.apache.pulsar:pulsar-broker:{VERSION}",
        versions_from=f"org.apache.pulsar:pulsar:{VERSION}",
    )


@contextmanager
def running(
    folder: Path,
    bookie_count: int = 3,
    broker_settings: Mapping[str, object] | None = None,
    java_options: Sequence[str] = (),
) -> Iterator[list[System]]:
    """`broker_settings` override those of the benchmark."""
    jars = download_server()
    small, large = (java(folder, jars, heap, *OPTIONS, *java_options) for heap in ("1g", "2g"))
    with ExitStack() as stack:
        zookeeper = start_zookeeper(stack, folder)
        metadata = f"zk:{zookeeper.address}"
        chosen = {**_broker_settings(free_port(), free_port(), metadata), **(broker_settings or {})}
        address = f"pulsar://{LOOPBACK}:{chosen['brokerServicePort']}"
        web = f"http://{LOOPBACK}:{chosen['webServicePort']}"
        run_tool(
            [
                *(*small, "org.apache.pulsar.PulsarClusterMetadataSetup"),
                *("--cluster", str(chosen["clusterName"])),
                *("--metadata-store", metadata, "--configuration-metadata-store", metadata),
                *("--web-service-url", web, "--broker-service-url", address),
            ]
        )
        bookies = {}
        for bookie_port in [free_port() for _ in range(bookie_count)]:
            data = folder / f"bookie-{bookie_port}"
            settings = write_properties(
                data.with_suffix(".conf"), _bookie_settings(data, bookie_port, metadata)
            )
            main = [*small, "org.apache.bookkeeper.server.Main", "--conf", settings]
            bookies[bookie_port] = start_server(stack, data.with_suffix(".log"), main)
        for bookie_port, bookie in bookies.items():
            wait_for_port(bookie, bookie_port)
        settings = write_properties(folder / "broker.conf", chosen)
        main = [*large, "org.apache.pulsar.PulsarBrokerStarter", "--broker-conf", settings]
        broker = start_server(stack, folder / "broker.log", main)
        wait_until(broker, partial(_call, web, "GET", "clusters"))
        pids = [zookeeper.pid, broker.pid, *(bookie.pid for bookie in bookies.values())]
        yield [System("Pulsar", VERSION, "pulsar", address, pids, partial(_topic, web), True)]


def _bookie_settings(data: Path, port: int, metadata: str) -> dict[str, object]:
    return {
        "bookiePort": port,
        "advertisedAddress": LOOPBACK,
        "listeningInterface": "lo",
        "allowLoopback": "true",
        "metadataServiceUri": f"metadata-store:{metadata}",
        "journalDirectory": data / "journal",
        "ledgerDirectories": data / "ledgers",
        "ledgerStorageClass": "org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage",
        "journalSyncData": "true",
        "journalMaxGroupWaitMSec": 1,
        "dbStorage_writeCacheMaxSizeMb": 256,
        "dbStorage_readAheadCacheMaxSizeMb": 128,
        "dbStorage_rocksDB_blockCacheSize": 64 << 20,
        # Free the space of deleted topics while the benchmark runs.
        "journalMaxSizeMB": 512,
        "journalMaxBackups": 0,
        "logSizeLimit": 256 << 20,
        "gcWaitTime": 60_000,
        "diskUsageThreshold": 0.99,
        "diskUsageWarnThreshold": 0.98,
    }


def _broker_settings(port: int, web_port: int, metadata: str) -> dict[str, object]:
    return {
        "clusterName": "bench",
        "metadataStoreUrl": metadata,
        "configurationMetadataStoreUrl": metadata,
        "bindAddress": LOOPBACK,
        "advertisedAddress": LOOPBACK,
        "brokerServicePort": port,
        "webServicePort": web_port,
        "managedLedgerDefaultEnsembleSize": 3,
        "managedLedgerDefaultWriteQuorum": 3,
        "managedLedgerDefaultAckQuorum": 2,
        "managedLedgerCacheSizeMB": 256,
        "loadBalancerEnabled": "false",
        "systemTopicEnabled": "false",
        "topicLevelPoliciesEnabled": "false",
    }


def _call(web: str, method: str, path: str, body: object = None) -> None:
    request = urllib.request.Request(
        f"{web}/admin/v2/{path}",
        None if body is None else json.dumps(body).encode(),
        {"Content-Type": "application/json"},
        method=method,
    )
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    without_proxy.open(request, timeout=120).close()


@contextmanager
def _topic(web: str, name: str, partitions: int) -> Iterator[None]:
    path = f"persistent/public/default/{name}"
    if partitions > 1:
        path += "/partitions"
        _call(web, "PUT", path, partitions)
    else:
        _call(web, "PUT", path)
        _call(web, "PUT", f"{path}/subscription/{SUBSCRIPTION}")  # or nothing is kept to drain
    try:
        yield
    finally:
        _call(web, "DELETE", f"{path}?force=true")
