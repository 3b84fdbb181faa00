"""The clusters that the scenarios run against, and what a scenario can ask of them."""

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from secrets import token_hex
from typing import Any, Final

import jwt

from server.local.ports import LOOPBACK
from server.local.process_cluster import ProcessCluster
from tests import certificates
from tests.interop import rest
from tests.interop.go_suite import servers
from tests.support.waiting import eventually_blocking

PATIENCE_S: Final = 60


@dataclass
class Deployment:
    """A program calls a method by printing `ASK`, its name and its arguments."""

    http_url: str
    key: bytes = b""
    trust_certs: str = ""
    brokers: Mapping[str, str] = field(default_factory=dict)
    """The ids of Magnetar's brokers by their HTTP URL."""
    namespace: str = ""

    def new_namespace(self, name: str) -> dict[str, str]:
        """Create a namespace for one scenario, and return the program's environment."""
        self.namespace = f"public/{name}"
        path = f"namespaces/{self.namespace}"
        self._admin("PUT", path, {"replication_clusters": self._admin("GET", "clusters")})
        retention = {"retentionTimeInMinutes": 60, "retentionSizeInMB": -1}
        self._admin("POST", f"{path}/retention", retention)
        self._admin("POST", f"{path}/permissions/application", ["produce", "consume"])
        self._admin("PUT", f"persistent/{self.namespace}/probe")
        found = self._lookup(f"persistent://{self.namespace}/probe")
        return {
            "SERVICE_URL": found["brokerUrlTls" if self.key else "brokerUrl"],
            "HTTP_URL": self.http_url,
            "TOPIC": f"persistent://{self.namespace}/topic",
            "TOKEN": self.token("application", "3600"),
            "TRUST_CERTS": self.trust_certs,
        }

    def token(self, role: str, lifetime_s: str) -> str:
        claims = {"sub": role, "exp": int(time.time()) + int(lifetime_s)}
        return jwt.encode(claims, self.key) if self.key else ""

    def is_pulsar(self) -> str:
        return "" if self.brokers else "yes"

    def partition(self, topic: str, count: str) -> None:
        """Create a partitioned topic. With many partitions, every broker gets some."""
        self._admin("PUT", f"{_path(topic)}/partitions", int(count))
        if self.brokers and int(count) >= 8:
            partitions = [f"{topic}-partition-{index}" for index in range(int(count))]
            if len(set(map(self._owner, partitions))) == 1:
                self.hand_off(partitions[0])

    def grow(self, topic: str, count: str) -> None:
        self._admin("POST", f"{_path(topic)}/partitions", int(count))

    def deduplicate(self) -> None:
        self._admin("POST", f"namespaces/{self.namespace}/deduplication", True)

    def terminate(self, topic: str) -> None:
        self._admin("POST", f"{_path(topic)}/terminate")

    def compact(self, topic: str) -> None:
        path = f"{_path(topic)}/compaction"
        self._admin("PUT", path)
        eventually_blocking(
            lambda: self._admin("GET", path)["status"] != "RUNNING",
            timeout_s=PATIENCE_S,
            pause_s=0.1,
        )
        assert self._admin("GET", path)["status"] == "SUCCESS"

    def hand_off(self, topic: str) -> None:
        """Move the topic to the other broker. Pulsar, which has only one, unloads it."""
        if not self.brokers:
            self._admin("PUT", f"{_path(topic)}/unload")
            return
        drain = f"brokers/{(owner := self._owner(topic))}/drain"
        try:
            eventually_blocking(
                lambda: not self._admin("POST", drain)["topicsLeft"],
                timeout_s=PATIENCE_S,
                pause_s=0.1,
            )
            eventually_blocking(
                lambda: self._owner(topic) != owner, timeout_s=PATIENCE_S, pause_s=0.1
            )
        finally:
            self._admin("DELETE", drain)

    def _owner(self, topic: str) -> str:
        found = self._lookup(topic)
        return self.brokers[found.get("httpUrlTls") or found["httpUrl"]]

    def _lookup(self, topic: str) -> Any:
        return self._call("GET", f"lookup/v2/topic/{_path(topic)}")

    def _admin(self, method: str, path: str, body: object = None) -> Any:
        return self._call(method, f"admin/v2/{path}", body)

    def _call(self, method: str, path: str, body: object = None) -> Any:
        token = self.token("admin", "3600")
        return rest.call(method, f"{self.http_url}/{path}", body, token, self.trust_certs)


def _path(topic: str) -> str:
    return topic.replace("://", "/")


@contextmanager
def plain(folder: Path) -> Iterator[Deployment]:
    with _two_brokers(folder, "http", []) as brokers:
        yield Deployment(next(iter(brokers)), brokers=brokers)


@contextmanager
def secured(folder: Path) -> Iterator[Deployment]:
    """TLS and tokens are required."""
    authority = certificates.Authority(folder / "certificates")
    (key := folder / "token.key").write_text(token_hex(32))
    options = [
        *certificates.options(authority.issue("broker")),
        *("--plain-storage", "--access-control=enforce", "--superuser=admin", f"--token-key={key}"),
        "--allow-open-metadata",
    ]
    with _two_brokers(folder, "https", options) as brokers:
        yield Deployment(next(iter(brokers)), key.read_bytes(), authority.path, brokers)


@contextmanager
def _two_brokers(folder: Path, scheme: str, options: list[str]) -> Iterator[dict[str, str]]:
    with ProcessCluster(folder, broker_options=["--pulsar-port=0", *options]) as cluster:
        ports = cluster.admin_ports
        yield {f"{scheme}://{LOOPBACK}:{ports[name]}": name for name in cluster.broker_names}


@contextmanager
def pulsar(folder: Path) -> Iterator[Deployment]:
    """Pulsar with TLS and tokens, to check the scenarios themselves."""
    key = (servers.FILES / "tokens" / "secret.key").read_bytes()
    with servers.running_pulsar(folder, authenticationRefreshCheckSeconds="1"):
        yield Deployment("https://localhost:8443", key, str(servers.FILES / "certs/cacert.pem"))
