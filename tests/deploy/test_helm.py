"""The Helm chart: it matches the schemas of Kubernetes, and its pods form a cluster."""

from __future__ import annotations

from base64 import b64decode
from pathlib import Path

import pytest
import trustme
import yaml

from demo.ports import LOOPBACK, free_port
from magnetar import __version__
from tests.deploy.clients import connect, consume, numbered, publish, wait_until
from tests.deploy.compose_file import DEPLOY
from tests.deploy.pods import Object, as_compose_file, of_kind
from tests.deploy.project import Project, output_of
from tests.programs import needs

CHART = DEPLOY / "helm"
EVERYTHING = (
    "tlsSecret=tls,existingSecret=own,antiAffinity=preferred,externalAccess.host=gate,"
    "podMonitor.tokenSecret=scrape,image.registry=registry.example.com/,image.pullSecrets={a,b},"
    "bookie.storage.className=fast,broker.options={--log-format=json},zookeeper.replicas=5,"
    "bookie.nodeSelector.disk=ssd,bookie.tolerations[0].operator=Exists")

pytestmark = [pytest.mark.slow, needs("helm")]


def render(values: str) -> list[Object]:
    text = output_of("helm", "template", "demo", CHART, "--namespace=space", f"--set={values}")
    return [one for one in yaml.safe_load_all(text) if one]


@pytest.mark.parametrize("values", ["", EVERYTHING], ids=["defaults", "everything"])
def test_the_objects_match_the_schemas_of_kubernetes(values: str) -> None:
    from kubernetes_validate import validate

    output_of("helm", "lint", "--strict", CHART, f"--set={values}")
    objects = render(values)

    assert len(of_kind(objects, "StatefulSet")) == 3
    for one in objects:
        if one["kind"] != "PodMonitor":
            validate(one, "1.34", strict=True)


@pytest.mark.parametrize(
    "value", ["zookeeper.replicas=2", "bookie.replicas=2", "broker.replica=3", "brokers=3"])
def test_a_wrong_value_is_refused(value: str) -> None:
    with pytest.raises(AssertionError, match="specifications of the schema"):
        render(value)


def test_the_chart_has_the_version_of_the_package() -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == __version__


def write_secrets(folder: Path, generated: Object) -> None:
    authority = trustme.CA()
    certificate = authority.issue_cert(
        LOOPBACK, *(f"*.demo-{role}.space.svc.cluster.local" for role in ("bookie", "broker")))
    files = {
        "tls/ca.crt": authority.cert_pem.bytes(),
        "tls/tls.crt": certificate.cert_chain_pems[0].bytes(),
        "tls/tls.key": certificate.private_key_pem.bytes(),
    } | {f"demo-secrets/{name}": b64decode(text) for name, text in generated["data"].items()}
    for name, content in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_bytes(content)


@pytest.mark.timeout(900)
@pytest.mark.usefixtures("images")
def test_the_pods_serve_an_external_client_with_tls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    port, sent = free_port(), numbered(0, 10)
    objects = render(
        f"tlsSecret=tls,externalAccess.host={LOOPBACK},externalAccess.firstNodePort={port},"
        "broker.options={--set=relays=1}")
    write_secrets(tmp_path, *of_kind(objects, "Secret"))
    (tmp_path / "pods.yml").write_text(yaml.safe_dump(as_compose_file(objects, "space", tmp_path)))
    monkeypatch.setenv("MAGNETAR_TLS_TRUST_CERTS", str(tmp_path / "tls/ca.crt"))

    with Project(tmp_path / "pods.yml").up() as project:
        wait_until(lambda: project.compose("ps").count("(healthy)") == 3 + 3 + 2)
        magnetar = "exec", "-T", "demo-broker-0", "magnetar"
        token = project.compose(*magnetar, "token", "create", "admin", "--key=/secrets/token.key")
        # One relay is too few for these streams, so they must go to each owner's listener.
        with connect(f"magnetar+tls://{LOOPBACK}:{port}", token.strip(), "external") as client:
            for topic in (f"t{number}" for number in range(16)):
                consumer = client.subscribe(topic, "s")
                publish(client, topic, sent)
                assert consume(consumer, len(sent)) == sent
        with pytest.raises(AssertionError, match="Unauthorized"):
            project.compose(*magnetar, "cluster", "init")
