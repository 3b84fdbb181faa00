"""The tutorial on access control, run as it is written against `magnetar standalone`."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.server.standalone import ENVIRONMENT, RUN_LIMIT_S, Standalone

PAGE = (Path(__file__).parents[2] / "docs/tutorials/tenant.md").read_text()
START, CLI, CURL, SDK = re.findall(r"^```\w+\n(.*?)^```", PAGE, re.S | re.M)


@pytest.mark.parametrize(
    "script",
    [
        pytest.param(CLI, id="cli", marks=pytest.mark.slow),
        pytest.param(CURL, id="curl", marks=pytest.mark.slow),
        pytest.param(f"python -W error - <<'END'\n{SDK}END", id="sdk"),
    ],
)
@pytest.mark.extended
def test_a_token_that_may_only_produce(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str
) -> None:
    monkeypatch.chdir(tmp_path)
    server = Standalone(tmp_path / "data")

    def run(text: str) -> str:
        text = text.replace(":6650", f":{server.port}").replace(":8080", f":{server.admin_port}")
        done = subprocess.run(
            ["bash", "-c", text],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=RUN_LIMIT_S,
            env={
                **ENVIRONMENT,
                "MAGNETAR_SERVICE_URL": server.url,
                "no_proxy": "*",
                "PATH": f"{Path(sys.executable).parent}:{ENVIRONMENT['PATH']}",
            },
        )
        assert done.returncode == 0, done.stdout
        return done.stdout

    tokens, _, options = START.partition("magnetar standalone --data /tmp/magnetar")
    shown = run(f"{tokens}magnetar token show app.token")
    assert "HS256" in shown and Path("app.token").read_text().strip() not in shown
    assert Path("cluster.key").stat().st_mode & 0o077 == 0
    server.start(*options.split())
    try:
        printed = run(script)
        policies = run(
            "magnetar --token-file root.token admin policies get --namespace shop/orders --json"
        )
    finally:
        server.kill()

    assert '"retention_minutes": 60' in policies
    assert "role 'app' lacks the grant to consume" in printed
    assert "permissions grant app consume --topic persistent://shop/orders/new" in printed
    assert re.findall(r'(?:^backlog +|"msgBacklog": ?)(\d+)', printed, re.M) == ["3", "0"], printed
