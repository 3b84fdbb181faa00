"""Requests generated from the OpenAPI document get only responses that it describes."""

import asyncio
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from broker.peers.links import PeerLinks
from magnetar import AuthenticationToken, Client
from magnetar.errors import ConnectionFailed
from tests.broker.protocols.http.rest.world import enforced, rest, token_of

KNOWN = """
[parameters]
"path.domain" = "persistent"
"path.tenant" = "public"
"path.namespace" = "default"
"path.topic" = "orders"
"path.subscription" = "billing"
"""
NOT_IMPLEMENTED_IS_DESCRIBED = """
[checks.not_a_server_error]
expected-statuses = ["2xx", "3xx", "4xx", "501"]
"""
CHECKS = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_schema_conformance",
    "unsupported_method",
)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "names, guarded, role",
    [
        pytest.param("", False, "", id="open-any-names"),
        pytest.param(KNOWN, True, "root", id="superuser"),
        pytest.param(KNOWN, True, "app", id="consumer"),
        pytest.param(KNOWN, True, "", id="generated-credentials"),
    ],
)
async def test_every_response_is_described(
    names: str, guarded: bool, role: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Generated requests may register any host as a peer, and none must be contacted.
    monkeypatch.setattr(PeerLinks, "connections", Mock(side_effect=ConnectionFailed("no peers")))
    (tmp_path / "schemathesis.toml").write_text(names + NOT_IMPLEMENTED_IS_DESCRIBED)
    credentials = ["--header", f"Authorization: Bearer {token_of(role)}"] if role else []
    async with rest(enforced(tmp_path) if guarded else None) as call:
        root = AuthenticationToken(token_of("root"))
        async with Client(f"magnetar://{call.node.address}", authentication=root) as client:
            await client.admin.permissions.grant("app", ["consume"], namespace="public/default")
            await client.subscribe("kept", "so that nobody can delete the namespace")
            await client.subscribe("orders", "billing")
            await (await client.create_producer("orders")).send(b"x")
        run = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "schemathesis.cli",
            "run",
            f"{call.base}/openapi.json",
            "--phases",
            "coverage,fuzzing",
            "--max-examples",
            "15",
            "--seed",
            "1",
            "--no-color",
            "--continue-on-failure",
            "--generation-database",
            "none",
            "--checks",
            ",".join(CHECKS),
            "--suppress-health-check",
            "filter_too_much,too_slow",  # the second depends on the load of the machine
            *credentials,
            cwd=tmp_path,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        try:
            told, _ = await run.communicate()
        finally:
            if run.returncode is None:
                run.kill()
                await run.communicate()

    assert run.returncode == 0, told.decode().partition("= WARNINGS =")[0][-20_000:]
