"""The pages, the alert rules and the dashboards name the metrics that a running cluster has."""

import re
from pathlib import Path

import pytest
import yaml

from tests.deploy.dashboards import dashboard_queries

pytestmark = pytest.mark.extended

REPOSITORY = Path(__file__).resolve().parents[2]
RULES = yaml.safe_load((REPOSITORY / "deploy/prometheus/alerts.yml").read_text())["groups"]
METRIC = re.compile(r"(?:magnetar|process)_\w+")
LABEL = re.compile(r"(\w+)[=!]~?\"|by \(([^)]+)\)")


def test_the_page_lists_exactly_the_metrics_that_exist(
    cluster_metrics: dict[str, list[str]],
) -> None:
    page = (REPOSITORY / "docs/reference/metrics.md").read_text()
    listed = [
        (name, shown, first_word)
        for names, first_word in re.findall(r"^\| (`.*`) \| (\w+)", page, re.MULTILINE)
        for name, shown in re.findall(r"`(\w+)(?:\{([\w,]+)\})?`", names)
    ]
    expected = {}
    for name, shown, first_word in listed:
        labels = re.findall(r"\w+", shown) + ([] if name.startswith("magnetar_") else ["cluster"])
        endings = {"_bucket": ["le"], "_count": [], "_sum": []}
        for ending, more in endings.items() if first_word == "Histogram" else [("", [])]:
            expected[name + ending] = sorted(labels + more)

    assert expected == {
        name: labels
        for name, labels in cluster_metrics.items()
        if not name.startswith(("process_", "magnetar_worker_"))
    }


def test_the_page_on_workers_lists_their_metrics(cluster_metrics: dict[str, list[str]]) -> None:
    page = (REPOSITORY / "docs/operating/workers.md").read_text()
    table = page.partition("| `magnetar_worker_` |")[2].partition("\n\n")[0]
    first_cells = "".join(re.findall(r"^\|(.*?)\|", table, re.MULTILINE))

    assert {*re.findall(r"`(\w+)`", first_cells)} == {
        re.sub(r"^magnetar_worker_|_(bucket|count|sum)$", "", name)
        for name in cluster_metrics
        if name.startswith("magnetar_worker_")
    }


def test_alerts_and_dashboards_use_metrics_and_labels_that_exist(
    cluster_metrics: dict[str, list[str]],
) -> None:
    alerts = [rule["expr"] for group in RULES for rule in group["rules"]]

    for query in (*alerts, *dashboard_queries()):
        names = METRIC.findall(query)
        labels = {*re.findall(r"\w+", " ".join(map("".join, LABEL.findall(query))))}
        assert names or "up{" in query, query
        for name in names:
            assert labels <= {*cluster_metrics[name], "instance", "job"}, query


def test_alerts_lead_to_a_section_that_exists() -> None:
    for rule in RULES[0]["rules"]:
        page, _, anchor = rule["annotations"]["page"].partition("#")
        headings = re.findall(r"^#+ (.+)$", (REPOSITORY / page).read_text(), re.MULTILINE)

        assert anchor in {re.sub(r"[^\w-]", "", one.lower().replace(" ", "-")) for one in headings}
