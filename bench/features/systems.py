"""The servers and the runner of one tree. Each starts when a row first needs it."""

import json
import os
import secrets
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final, assert_never

from bench.features.trial import Row, Servers, Setup
from bench.magnetar_rows import next_number
from bench.peers.servers import START_LIMIT_S, mosquitto, rabbitmq, start_server
from magnetar import AuthenticationToken
from magnetar.sync import Client
from magnetar.tokens import Key
from server.local.commands import READY, magnetar
from server.local.ports import LOOPBACK, free_port
from server.local.process_cluster import ProcessCluster
from tests.certificates import Authority

PROTOCOLS: Final = ("http", "kafka", "pulsar", "amqp", "mqtt", "rocketmq")
NAMESPACE: Final = "public/default"


class Tree:
    """Measures the servers, the SDK and the command line that `variables` make Python import."""

    def __init__(self, stack: ExitStack, folder: Path, variables: Mapping[str, str]) -> None:
        self._stack, self._folder, self._variables = stack, folder, dict(variables)
        self._running: dict[Setup, Servers] = {}
        with (folder / "clients.log").open("wb") as log:
            self._runner = subprocess.Popen(
                [sys.executable, "-m", "bench.features.runner"],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True,
                env={**os.environ, **variables, "HOME": str(folder)}, start_new_session=True,
            )  # fmt: skip
        stack.enter_context(self._runner)
        stack.callback(os.killpg, self._runner.pid, signal.SIGKILL)

    def measure(self, row: Row, setup: Setup) -> dict[str, Any]:
        """Return the figures of one run, or its `failure`, after which new servers are started."""
        assert self._runner.stdin and self._runner.stdout
        try:
            servers = self._running.pop(setup, None) or self._start(setup)
            request = {"row": row.name, "servers": asdict(servers), "topic": f"t{next_number()}x"}
            print(json.dumps(request), file=self._runner.stdin, flush=True)
            result: dict[str, Any] = json.loads(self._runner.stdout.readline())
        except Exception as error:
            return {"failure": repr(error)}
        if "failure" not in result:
            self._running[setup] = servers
        return result

    def _start(self, setup: Setup) -> Servers:
        folder = self._folder / f"{setup}-{next_number()}"
        folder.mkdir()
        match setup:
            case Setup.STANDALONE:
                return self._standalone(folder, {})
            case Setup.CLUSTER:
                return self._cluster(folder, {})
            case Setup.SECURED | Setup.SECURED_CLUSTER:
                authority, secret = Authority(folder), secrets.token_hex(32)
                start = self._standalone if setup is Setup.SECURED else self._cluster
                servers = start(folder, _security_variables(folder, authority, secret))
                return _admitted(servers, authority, Key("HS256", secret.encode()))
            case Setup.SITES:
                return _joined(*(self._standalone(folder / name, {}) for name in ("east", "west")))
            case Setup.RABBITMQ:
                no_statistics = "management_agent.disable_metrics_collector = true"
                node = self._stack.enter_context(rabbitmq.single_node(folder, no_statistics))
                return Servers([node.pid], {"amqp": node.amqp_port})
            case Setup.MOSQUITTO:
                port, window = free_port(), "max_inflight_messages 1000"
                pid = self._stack.enter_context(mosquitto.running(folder, port, window))
                return Servers([pid], {"mqtt": port})
        assert_never(setup)

    def _standalone(self, folder: Path, variables: dict[str, str]) -> Servers:
        port, ports = free_port(), {protocol: free_port() for protocol in PROTOCOLS}
        flags = [f"--{protocol}-port={number}" for protocol, number in ports.items()]
        command = magnetar("standalone", f"--data={folder}/data", f"--port={port}", *flags)
        log = folder.with_suffix(".log")
        child = start_server(self._stack, log, command, self._variables | variables)
        child.wait_until_ready(READY, START_LIMIT_S)
        return Servers([child.pid], ports, f"magnetar://{LOOPBACK}:{port}")

    def _cluster(self, folder: Path, variables: dict[str, str]) -> Servers:
        cluster = ProcessCluster(folder / "data", environment=self._variables | variables)
        self._stack.enter_context(cluster)
        return Servers([child.pid for child in cluster.children.values()], {}, cluster.service_url)


def _joined(east: Servers, west: Servers) -> Servers:
    for name, site, other_name, other in ("west", west, "east", east), ("east", east, "west", west):
        with Client(site.url) as client:
            client.admin.clusters.rename(name)
            client.admin.clusters.create(other_name, other.url)
            if site is east:
                client.admin.policies.set(
                    {"replication_clusters": "east,west"}, namespace=NAMESPACE
                )
    return replace(east, pids=east.pids + west.pids, other_site_url=west.url)


def _security_variables(folder: Path, authority: Authority, secret: str) -> dict[str, str]:
    files = authority.issue("node")
    (folder / "key").write_text(secret)
    (folder / "login").write_text(f"magnetar:{secrets.token_hex(16)}")
    options = {
        "TLS_CERTIFICATE": files.certificate,
        "TLS_KEY": files.key,
        "TLS_TRUST_CERTS": files.trust_certs,
        "METADATA_CREDENTIALS": str(folder / "login"),
        "ACCESS_CONTROL": "enforce",
        "TOKEN_KEY": str(folder / "key"),
        "SUPERUSER": "root",
    }
    commands = "STANDALONE", "METADATA", "CLUSTER_INIT", "BOOKIE", "BROKER"
    return {f"MAGNETAR_{one}_{name}": value for one in commands for name, value in options.items()}


def _admitted(servers: Servers, authority: Authority, key: Key) -> Servers:
    url, root = (
        servers.url.replace("://", "+tls://"),
        AuthenticationToken(key.sign({"sub": "root"})),
    )
    with Client(url, tls_trust_certs_file_path=authority.path, authentication=root) as client:
        client.admin.permissions.grant("app", ["produce", "consume"], namespace=NAMESPACE)
    return replace(servers, url=url, token=key.sign({"sub": "app"}), trust_certs=authority.path)
