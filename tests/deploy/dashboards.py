"""The queries of the Grafana dashboards."""

import json
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"


def dashboard_queries() -> list[str]:
    queries = [
        target["expr"]
        for path in sorted(DEPLOY.glob("grafana/*.json"))
        for panel in json.loads(path.read_text())["panels"]
        for target in panel["targets"]
    ]
    assert queries
    return queries
