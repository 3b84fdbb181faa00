"""A benchmark of the cost of authentication and TLS."""

from __future__ import annotations

import secrets
import tempfile
from pathlib import Path
from statistics import median
from typing import Final

from bench.magnetar_rows import run_load
from bench.percentiles import Figures
from bench.rows import ROWS
from magnetar import AuthenticationToken
from magnetar.sync import Client
from magnetar.tokens import Key
from server.local.process_cluster import ProcessCluster
from tests.certificates import Authority

PAIRS: Final = 5


def secured(cluster: ProcessCluster, quick: bool, *, plain_storage: bool = False) -> Figures:
    """Run the benchmark `1kb` alternately on an open and a secured cluster.

    Both clusters are new, so that they differ in nothing else. The clients of the secured cluster
    use the token of a role with grants.
    """
    row = next(row.quicker() if quick else row for row in ROWS if row.name == "1kb")
    with tempfile.TemporaryDirectory(dir=cluster.directory) as name:
        folder = Path(name)
        authority, secret = Authority(folder), secrets.token_hex(32)
        servers = _server_variables(folder, authority, secret, plain_storage)
        with (
            ProcessCluster(folder / "open") as plain,
            ProcessCluster(folder / "secured", environment=servers) as guarded,
        ):
            url = guarded.service_url.replace("://", "+tls://")
            clients = _admit_clients(url, authority, Key("HS256", secret.encode()))
            rates: dict[ProcessCluster, list[float]] = {plain: [], guarded: []}
            turns = [(plain, "", {}), (guarded, url, clients)]
            for _ in range(1 if quick else PAIRS):
                for measured, *access in turns:
                    rates[measured].append(run_load(measured, row, *access)["through_per_s"])
                turns.reverse()
    ratios = [on / off for off, on in zip(rates[plain], rates[guarded], strict=True)]
    return {
        "open_per_s": median(rates[plain]),
        "secured_per_s": median(rates[guarded]),
        "secured_ratio": round(median(ratios), 2),
        "lowest_ratio": round(min(ratios), 2),
        "highest_ratio": round(max(ratios), 2),
    }


def _admit_clients(url: str, authority: Authority, key: Key) -> dict[str, str]:
    token = AuthenticationToken(key.sign({"sub": "root"}))
    with Client(url, tls_trust_certs_file_path=authority.path, authentication=token) as root:
        root.admin.permissions.grant("app", ["produce", "consume"], namespace="public/default")
    return {"MAGNETAR_TLS_TRUST_CERTS": authority.path, "MAGNETAR_TOKEN": key.sign({"sub": "app"})}


def _server_variables(
    folder: Path, authority: Authority, secret: str, plain_storage: bool
) -> dict[str, str]:
    files = authority.issue("node")
    (folder / "key").write_text(secret)
    (folder / "login").write_text(f"magnetar:{secrets.token_hex(16)}")
    tls = {
        "TLS_CERTIFICATE": files.certificate,
        "TLS_KEY": files.key,
        "TLS_TRUST_CERTS": files.trust_certs,
    }
    access = {
        "METADATA_CREDENTIALS": str(folder / "login"),
        "ACCESS_CONTROL": "enforce",
        "TOKEN_KEY": str(folder / "key"),
        "SUPERUSER": "root",
    }
    storage = access if plain_storage else access | tls
    commands = {
        "METADATA": storage,
        "CLUSTER_INIT": storage,
        "BOOKIE": storage,
        "BROKER": access | tls | {"PLAIN_STORAGE": str(plain_storage)},
    }
    return {
        f"MAGNETAR_{command}_{option}": value
        for command, options in commands.items()
        for option, value in options.items()
    }
