"""Checks of docker-compose.yml that need no engine."""

import re

import pytest
import typer
import yaml
from typer.testing import CliRunner

from magnetar.cli.app import app
from server.commands import cluster_tools
from server.commands.store_options import STORE_OPTIONS
from tests.deploy.compose_file import DEPLOY, FILE, SERVICES


def test_all_are_stopped_before_zookeeper() -> None:
    """Those that depend on a service are stopped first; one that has ended ties nobody to it."""
    for name in ("bookie", "broker"):
        assert SERVICES[name]["depends_on"].keys() >= {"zookeeper", "zookeeper-2", "zookeeper-3"}


@pytest.mark.parametrize("name", SERVICES)
def test_a_service_is_confined_and_a_server_is_supervised(name: str) -> None:
    service = SERVICES[name]

    assert service.keys() >= {"mem_limit", "pids_limit", "logging", "read_only", "cap_drop"}
    assert name in ("secrets", "initialize") or service.keys() >= {"restart", "healthcheck"}


@pytest.mark.parametrize("name", SERVICES)
def test_a_service_has_nothing_that_only_one_container_of_a_machine_can_have(name: str) -> None:
    service = SERVICES[name]

    assert service.keys() & {"container_name", "networks", "network_mode", "hostname"} == set()
    assert [port for port in service.get("ports", []) if ":${MAGNETAR_" not in port] == []


@pytest.mark.parametrize("file", ["docker-compose.yml", "two-sites.yml"])
def test_each_image_is_built_by_one_service_and_never_pulled(file: str) -> None:
    services = yaml.safe_load((DEPLOY / file).read_text())["services"].values()
    own = [one for one in services if one["image"].startswith("magnetar")]

    assert sorted(one["image"] for one in own if "build" in one) == sorted(
        {one["image"] for one in own}
    )
    assert {one["pull_policy"] for one in own} == {"never"}


@pytest.mark.parametrize("file", ["docker-compose.yml", "protocols.yml", "two-sites.yml"])
def test_ports_are_published_on_loopback_by_default(file: str) -> None:
    text = re.sub(r"\$\{\w+:-([^}]*)}", r"\1", (DEPLOY / file).read_text())
    services = yaml.safe_load(text)["services"].values()

    ports = [port for service in services for port in service.get("ports", [])]
    assert {port.partition(":")[0] for port in ports} == {"127.0.0.1"}


@pytest.mark.parametrize("name", ["broker", "bookie"])
def test_no_variable_of_scaling_changes_a_running_server(name: str) -> None:
    definition = str(SERVICES[name] | {"scale": None})

    assert re.findall("MAGNETAR_(?:PORTS|BROKERS|BOOKIES)", definition) == []


def test_the_image_has_the_scripts() -> None:
    dockerfile = (DEPLOY / "Dockerfile").read_text()

    assert [x.name for x in (DEPLOY / "image").iterdir() if f"/{x.name} " not in dockerfile] == []


def test_data_is_in_named_volumes() -> None:
    """Which `down` keeps, and `down --volumes` deletes; nameless ones would be left behind."""
    mounted = [
        volume.partition(":")[0]
        for service in SERVICES.values()
        for volume in service.get("volumes", [])
        if not volume.startswith("./")
    ]

    assert set(mounted) == set(FILE["volumes"])
    assert all(
        name.endswith(("secrets", "published")) for name in mounted if mounted.count(name) > 1
    )
    assert "\nVOLUME" not in (DEPLOY / "Dockerfile").read_text()


def test_the_brokers_take_every_option_of_a_store_and_share_a_folder_that_they_own() -> None:
    broker, dockerfile = SERVICES["broker"], (DEPLOY / "Dockerfile").read_text()

    assert {broker["environment"][f"MAGNETAR_{x.name.upper()}"] for x in STORE_OPTIONS} == {None}
    assert "objects:/objects" in broker["volumes"]
    assert " /objects " in dockerfile and '["s3"]' in dockerfile


def test_the_project_has_a_name_of_its_own() -> None:
    assert "COMPOSE_PROJECT_NAME=magnetar\n" in (DEPLOY / ".env").read_text()


@pytest.mark.parametrize("command", ["fsck --repair", "cluster health", "cluster decommission b"])
def test_the_tools_that_doctor_names_need_no_options_in_a_broker(command, monkeypatch) -> None:
    given = {}

    def record(context, _tool, **_options):
        given.update(context.params)
        raise typer.Exit

    monkeypatch.setattr(cluster_tools, "run_tool", record)
    with_tls = yaml.safe_load((DEPLOY / "tls.yml").read_text())["services"]["broker"]
    environment = SERVICES["broker"]["environment"] | with_tls["environment"]

    CliRunner().invoke(app, command.split(), env=environment)

    assert given["metadata"] == environment["MAGNETAR_METADATA"]
    for option in ("metadata_credentials", "tls_certificate", "tls_key", "tls_trust_certs"):
        assert given[option] == environment[f"MAGNETAR_BROKER_{option.upper()}"]
