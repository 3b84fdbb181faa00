"""The Helm chart: it matches the schemas of Kubernetes, and its pods form a cluster."""

import re
import shutil
import socket
import subprocess
from base64 import b64decode
from pathlib import Path

import pytest
import trustme
import yaml
from typer.main import get_command

from magnetar import __version__
from magnetar.cli.app import app
from server.local.ports import LOOPBACK, free_port
from tests.deploy.api_server import api_server
from tests.deploy.clients import TIMEOUT_S, connect, consume, numbered, publish
from tests.deploy.compose_file import DEPLOY
from tests.deploy.pods import Object, as_compose_file, of_kind
from tests.deploy.project import Project, output_of
from tests.deploy.stub_programs import program, run
from tests.programs import needs
from tests.releases import COMMITS, extract
from tests.support.waiting import eventually_blocking

CHART = DEPLOY / "helm"
EVERYTHING = (
    "tlsSecret=tls,existingSecret=own,antiAffinity=preferred,externalAccess.host=gate,"
    "externalAccess.protocols=true,"
    "podMonitor.tokenSecret=scrape,image.registry=registry.example.com/,image.pullSecrets={a,b},"
    "objectStore.url=s3://b/p,objectStore.endpoint=https://s3.example.com,objectStore.region=eu,"
    "objectStore.credentialsSecret=keys,backupStore.existingClaim=shared,"
    "brokerServiceAccount.annotations.role=arn,"
    "service.type=LoadBalancer,service.annotations.scheme=internal,"
    "service.loadBalancerSourceRanges={10.0.0.0/8},ingress.host=console.example.com,"
    "ingress.className=nginx,ingress.tlsSecret=web,ingress.annotations.issuer=own,"
    "image.name=team/server,image.zookeeperName=team/keeper,broker.podLabels.team=data,"
    "broker.priorityClassName=high,bookie.startupProbe.failureThreshold=999,"
    "zookeeper.livenessProbe.timeoutSeconds=9,unhealthyPodEvictionPolicy=IfHealthyBudget,"
    "bookie.storage.className=fast,broker.options={--log-format=json},zookeeper.replicas=5,"
    "bookie.nodeSelector.disk=ssd,bookie.tolerations[0].operator=Exists,"
    "pulsarPort=6655,listenHost=::,runAsUser=auto,superuser=root,zookeeper.podAnnotations.team=data,"
    "broker.env[0].name=A,broker.env[0].value=b,broker.volumes[0].name=ca,"
    "broker.volumes[0].configMap.name=ca,broker.volumeMounts[0].name=ca,"
    "broker.volumeMounts[0].mountPath=/ca,bookie.topologySpreadConstraints[0].maxSkew=1,"
    "bookie.topologySpreadConstraints[0].topologyKey=zone,"
    "bookie.topologySpreadConstraints[0].whenUnsatisfiable=DoNotSchedule"
)
SMALL = f"--values={CHART / 'values-small.yaml'}"

pytestmark = [pytest.mark.slow, needs("helm")]


def render(values: str, *options: str, chart: Path = CHART) -> list[Object]:
    text = output_of(
        "helm", "template", "demo", chart, "--namespace=space", f"--set={values}", *options
    )
    return [one for one in yaml.safe_load_all(text) if one]


@pytest.mark.parametrize(("port", "mentions"), [(0, 0), (6655, 4)])
def test_the_pulsar_port_reaches_the_broker_its_service_and_the_network_policy(port, mentions):
    assert str(render(f"pulsarPort={port},networkPolicy=true")).count("6655") == mentions


def broker_options(objects: list[Object], pod: str, folder: Path) -> dict[str, str]:
    """Run a broker's command with a `magnetar` that prints its options."""
    [group] = (x for x in of_kind(objects, "StatefulSet") if x["metadata"]["name"] == "demo-broker")
    [container] = group["spec"]["template"]["spec"]["containers"]
    program(folder, "magnetar", 'echo "$@"')
    command = [one.replace("$$", "$") for one in container["command"] + container["args"]]
    return dict(re.findall(r"--([\w-]+)=(\S+)", run(folder, *command, POD=pod).stdout))


def test_the_notes_forward_the_loopback_ports_that_the_brokers_advertise(tmp_path: Path) -> None:
    values = "externalAccess.protocols=true,mqttPort=1884"
    notes = output_of("helm", "install", "demo", CHART, "--dry-run=client", f"--set={values}")
    objects = render(values)

    first, second = (broker_options(objects, f"demo-broker-{x}", tmp_path) for x in range(2))

    assert re.findall(r"port-forward (.*) &", notes) == [
        "demo-broker-0 6655:16655 16601:16655 9092:19092 19101:19092 5672:5672 1883:1884 8081:8081",
        "demo-broker-1 16602:16655 19102:19092",
    ]
    assert first["kafka-listener"] == "external=127.0.0.1:19101@19092"
    assert second["kafka-listener"] == "external=127.0.0.1:19102@19092"
    assert second["pulsar-listener"] == "external=127.0.0.1:16602@16655"
    assert [first[f"{x}-port"] for x in ("amqp", "mqtt", "rocketmq")] == ["5672", "1884", "8081"]
    assert "NodePort" not in str(objects)


def test_with_a_host_each_protocol_gets_the_node_port_that_is_advertised(tmp_path: Path) -> None:
    objects = render("externalAccess.protocols=true,externalAccess.host=gate")
    options = broker_options(objects, "demo-broker-1", tmp_path)
    [service] = (one for one in objects if one["metadata"]["name"] == "demo-external-1")
    [policy] = of_kind(objects, "NetworkPolicy")

    ports = {one["name"]: (one["nodePort"], one["port"]) for one in service["spec"]["ports"]}

    assert [port for port, _ in ports.values()] == [*range(30651, 31152, 100)]
    assert options["listener"] == "external=gate:30651"
    for name in ("kafka", "pulsar"):
        assert options[f"{name}-listener"] == "external=gate:{}@{}".format(*ports[name])
    for name in ("amqp", "mqtt", "rocketmq"):
        assert int(options[f"{name}-port"]) == ports[name][1]
    allowed = {one["port"] for one in policy["spec"]["ingress"][1]["ports"]}
    assert allowed >= {port for _, port in ports.values()}


@pytest.mark.parametrize("options", ["", "--is-upgrade", "--set=restrictAccess=false"])
def test_prometheus_may_read_the_metrics_of_every_release(options: str) -> None:
    text = output_of("helm", "template", "demo", CHART, *options.split())

    assert text.count("- --metrics-role=prometheus") == 2


@pytest.mark.parametrize(
    "option", ["--set=", f"--set={EVERYTHING}", SMALL], ids=["defaults", "everything", "small"]
)
def test_the_objects_match_the_schemas_of_kubernetes(option: str) -> None:
    from kubernetes_validate import validate

    output_of("helm", "lint", "--strict", CHART, option)
    objects = render("", option)

    assert len(of_kind(objects, "StatefulSet")) == 3
    for one in objects:
        if one["kind"] != "PodMonitor":
            validate(one, "1.34", strict=True)


@pytest.mark.parametrize(
    "value",
    [
        "zookeeper.replicas=2",
        "bookie.replicas=2",
        "broker.replica=3",
        "brokers=3",
        "runAsUser=0",
        "service.type=ExternalName",
        "ingress.host=https://example.com",
        "bookie.keepScale=true",
        "bookie.startupProbe.failureThreshold=0",
        "bookie.livenessProbe.period=1",
        "broker.env[0].value=nameless",
        "objectStore.url=/not/shared",
        "objectStore.url=s3://id:secret@bucket",
    ],
)
def test_a_wrong_value_is_refused(value: str) -> None:
    with pytest.raises(AssertionError, match="specifications of the schema"):
        render(value)


def test_the_chart_has_the_version_of_the_package() -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == __version__


def pods_of(values: str) -> dict[str, Object]:
    return {
        one["metadata"]["name"].removeprefix("demo-"): one["spec"]["template"]
        for one in of_kind(render(values), "StatefulSet")
    }


@pytest.mark.parametrize(("values", "tag"), [("", __version__), ("image.tag=latest", "latest")])
def test_images_have_the_version_of_the_chart_by_default(values: str, tag: str) -> None:
    assert {
        one["image"]
        for pod in pods_of(values).values()
        for one in pod["spec"]["containers"] + pod["spec"].get("initContainers", [])
    } == {f"magnetar:{tag}", f"magnetar-zookeeper:{tag}"}


def test_the_pod_monitor_keeps_the_namespace_label_of_the_metrics() -> None:
    [monitor] = of_kind(render(EVERYTHING), "PodMonitor")

    assert [one["honorLabels"] for one in monitor["spec"]["podMetricsEndpoints"]] == [True]


def test_readiness_waits_for_dns_caches() -> None:
    for pod in pods_of("").values():
        assert pod["spec"]["containers"][0]["readinessProbe"]["initialDelaySeconds"] == 30


def test_values_reach_the_pods_of_their_role_only() -> None:
    pods = pods_of(EVERYTHING)
    [broker], [bookie] = (pods[role]["spec"]["containers"] for role in ("broker", "bookie"))
    [spread] = pods["bookie"]["spec"]["topologySpreadConstraints"]

    assert {"name": "A", "value": "b"} in broker["env"]
    assert "A" not in [one["name"] for one in bookie["env"]]
    assert {"name": "ca", "mountPath": "/ca"} in broker["volumeMounts"]
    assert {"name": "ca", "configMap": {"name": "ca"}} in pods["broker"]["spec"]["volumes"]
    assert pods["zookeeper"]["metadata"]["annotations"] == {"team": "data"}
    assert pods["broker"]["spec"]["priorityClassName"] == "high"
    assert "priorityClassName" not in pods["bookie"]["spec"]
    assert [one["startupProbe"]["failureThreshold"] for one in (broker, bookie)] == [360, 999]
    assert spread["labelSelector"] == {"matchLabels": pods["bookie"]["metadata"]["labels"]}
    for container in (broker, bookie):
        assert {"--host=::", "--superuser=root"} <= {*container["args"]}
        assert "--superuser=admin" not in container["args"]


def test_only_the_brokers_get_the_object_stores_and_the_service_account() -> None:
    pods = pods_of(EVERYTHING)
    pod = pods.pop("broker")["spec"]
    [broker] = pod["containers"]
    [account] = of_kind(render(EVERYTHING), "ServiceAccount")
    volumes = {one["name"]: one for one in pod["volumes"]}
    mounted = {one["mountPath"]: volumes[one["name"]] for one in broker["volumeMounts"]}

    assert {x["name"]: x["value"] for x in broker["env"] if "STORE" in x["name"]} == {
        "MAGNETAR_OBJECT_STORE": "s3://b/p",
        "MAGNETAR_OBJECT_STORE_ENDPOINT": "https://s3.example.com",
        "MAGNETAR_OBJECT_STORE_REGION": "eu",
        "MAGNETAR_OBJECT_STORE_CREDENTIALS": "/object-store/credentials",
        "MAGNETAR_BACKUP_STORE": "/backup-store",
    }
    assert mounted["/object-store"]["secret"] == {"secretName": "keys"}
    assert mounted["/backup-store"]["persistentVolumeClaim"] == {"claimName": "shared"}
    assert pod["serviceAccountName"] == account["metadata"]["name"] == "demo-broker"
    assert account["metadata"]["annotations"] == {"role": "arn"}
    assert not re.search("STORE|-store|serviceAccountName", str([pods, pods_of("")]))


def test_the_restore_job_has_the_stores_of_the_brokers_and_is_none_of_them() -> None:
    values = (
        f"{EVERYTHING},restore.enabled=true,restore.backup=b-1,restore.options={{--peers=drop}}"
    )
    with pytest.raises(AssertionError, match=r"broker\.replicas=0"):
        render(values)
    [job] = of_kind(render(f"{values},broker.replicas=0"), "Job")
    pod, broker = job["spec"]["template"], pods_of(EVERYTHING)["broker"]
    [own], [other] = pod["spec"].pop("containers"), broker["spec"].pop("containers")

    assert pod["metadata"]["labels"]["app.kubernetes.io/component"] == "restore"
    assert pod["spec"] == broker["spec"] | {"restartPolicy": "Never"}
    assert (own["env"], own["volumeMounts"]) == (other["env"], other["volumeMounts"])
    name, *arguments = own["args"]
    options = get_command(app).commands[name].make_context(name, arguments).params
    assert (options["store"], options["backup_id"]) == ("/backup-store", "b-1")
    assert (options["peers"], options["tls_key"]) == ("drop", "/tls/tls.key")
    assert not of_kind(render(EVERYTHING), "Job")


def test_a_service_account_without_annotations_is_an_existing_one() -> None:
    values = "brokerServiceAccount.name=own"

    assert pods_of(values)["broker"]["spec"]["serviceAccountName"] == "own"
    assert not of_kind(render(values), "ServiceAccount")


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ("objectStore.url=s3://b,objectStore.existingClaim=c", "keep one"),
        ("backupStore.credentialsSecret=keys", "but no url"),
    ],
)
def test_a_store_is_one_bucket_or_one_volume(values: str, error: str) -> None:
    with pytest.raises(AssertionError, match=error):
        render(values)


@pytest.mark.parametrize(
    ("values", "user"), [("", 1000), ("runAsUser=1000660000", 1000660000), ("runAsUser=auto", None)]
)
def test_the_user_can_be_chosen_or_left_to_the_platform(values: str, user: int | None) -> None:
    for pod in pods_of(values).values():
        context = pod["spec"]["securityContext"]
        assert (context.get("runAsUser"), context.get("fsGroup")) == (user, user)
        assert context["runAsNonRoot"]


def test_values_that_an_older_release_lacks_have_their_defaults() -> None:
    lists = ("env", "volumes", "volumeMounts", "podAnnotations", "topologySpreadConstraints")
    missing = ["listenHost", "runAsUser", "superuser", *(f"bookie.{name}" for name in lists)]
    missing += ["objectStore", "backupStore", "brokerServiceAccount"]

    assert pods_of(",".join(f"{name}=null" for name in missing)) == pods_of("")


@pytest.mark.parametrize("added", ["", "ingress.host=a.example.com,service.type=NodePort"])
def test_the_reused_values_of_an_earlier_release_give_the_defaults(
    added: str, tmp_path: Path
) -> None:
    """`--reuse-values` replaces the chart's values.yaml with that of the running release."""
    extract(COMMITS["0.4.0"], tmp_path, "deploy/helm/values.yaml")
    chart = shutil.copytree(CHART, tmp_path / "chart")
    shutil.copy(tmp_path / "deploy/helm/values.yaml", chart)
    values = f"existingSecret=own,{added}"

    assert render(values, chart=chart) == render(values)


def test_the_small_cluster_requests_what_its_page_says() -> None:
    groups = [one["spec"] for one in of_kind(render("", SMALL), "StatefulSet")]
    requests = [
        part["resources"]["requests"]
        for one in groups
        for part in one["template"]["spec"]["containers"]
        + [claim["spec"] for claim in one.get("volumeClaimTemplates", [])]
        for _ in range(one["replicas"])
    ]

    for name, total, unit in [("cpu", 500, "m"), ("memory", 1280, "Mi"), ("storage", 7, "Gi")]:
        assert sum(int(one.get(name, "0").removesuffix(unit)) for one in requests) == total
    assert "requiredDuringScheduling" not in str(groups)


def test_the_service_and_the_ingress_are_exposed_only_on_request() -> None:
    objects = render(EVERYTHING)
    [ingress] = of_kind(objects, "Ingress")
    [rule] = ingress["spec"]["rules"]
    backend = rule["http"]["paths"][0]["backend"]["service"]
    [service] = (x for x in of_kind(objects, "Service") if x["metadata"]["name"] == backend["name"])

    assert backend["port"] | {"port": 8080, "targetPort": "http"} in service["spec"]["ports"]
    assert ingress["spec"]["tls"] == [{"hosts": [rule["host"]], "secretName": "web"}]
    assert ingress["spec"]["ingressClassName"] == "nginx"
    assert ingress["metadata"]["annotations"] == {"issuer": "own"}
    assert service["spec"]["type"] == "LoadBalancer"
    assert service["spec"]["loadBalancerSourceRanges"] == ["10.0.0.0/8"]
    assert service["metadata"]["annotations"] == {"scheme": "internal"}
    assert not re.search("'kind': 'Ingress'|LoadBalancer|NodePort", str(render("")))


def test_every_container_has_the_chosen_image_and_says_what_to_run() -> None:
    for role, pod in pods_of("image.name=a/server,image.zookeeperName=b,image.tag=next").items():
        for one in pod["spec"]["containers"] + pod["spec"].get("initContainers", []):
            assert one["image"] == ("b:next" if role == "zookeeper" else "a/server:next")
            assert one.get("command") or one.get("args")


def test_pod_labels_do_not_replace_those_of_the_selector() -> None:
    values = r"broker.podLabels.team=data,broker.podLabels.app\.kubernetes\.io/name=other"

    usual, labels = (pods_of(one)["broker"]["metadata"]["labels"] for one in ("", values))

    assert labels == usual | {"team": "data"}


def test_failing_pods_do_not_block_the_drain_of_a_node() -> None:
    budgets = of_kind(render(""), "PodDisruptionBudget")

    assert [one["spec"]["unhealthyPodEvictionPolicy"] for one in budgets] == ["AlwaysAllow"] * 3


def test_a_server_may_take_an_hour_to_start_and_hang_for_two_minutes() -> None:
    for pod in pods_of("").values():
        probes = (pod["spec"]["containers"][0][x] for x in ("startupProbe", "livenessProbe"))
        assert [one["periodSeconds"] * one["failureThreshold"] for one in probes] == [3600, 120]


def zookeeper_liveness(data: Path, port: int) -> list[str]:
    command = pods_of("")["zookeeper"]["spec"]["containers"][0]["livenessProbe"]["exec"]["command"]
    return [one.replace("2181", str(port)).replace("/data", str(data)) for one in command]


@pytest.mark.parametrize("has_data", [False, True])
def test_only_an_empty_zookeeper_is_alive_with_a_closed_port(
    has_data: bool, tmp_path: Path
) -> None:
    if has_data:
        (tmp_path / "version-2").mkdir()
    with socket.socket() as closed:
        closed.bind((LOOPBACK, 0))

        status = subprocess.call(zookeeper_liveness(tmp_path, closed.getsockname()[1]))

    assert (status != 0) == has_data


@pytest.mark.parametrize(("reply", "status"), [(b"imok", 0), (b"", 1)])
def test_a_zookeeper_is_alive_if_it_answers_ruok(reply: bytes, status: int, tmp_path: Path) -> None:
    (tmp_path / "version-2").mkdir()
    with (
        socket.create_server((LOOPBACK, 0)) as server,
        subprocess.Popen(zookeeper_liveness(tmp_path, server.getsockname()[1])) as probe,
        server.accept()[0] as link,
    ):
        request = link.recv(4)
        link.sendall(reply)

    assert (request, probe.returncode) == (b"ruok", status)


def upgrade(running: list[Object], values: str, folder: Path, down: str = "") -> list[Object]:
    """Render an upgrade while all pods are ready, except for one of the role `down`."""
    stateful_sets = of_kind(running, "StatefulSet")
    for one in stateful_sets:
        is_down = one["metadata"]["name"] == f"demo-{down}"
        one["status"] = {"readyReplicas": one["spec"]["replicas"] - is_down}
    with api_server(stateful_sets, folder) as kubeconfig:
        return render(
            values,
            "--dry-run=server",
            "--is-upgrade",
            "--disable-openapi-validation",
            f"--kubeconfig={kubeconfig}",
        )


@pytest.mark.parametrize(
    ("before", "after", "error"),
    [
        ("", "bookie.storage.size=200Gi", "bookie.storage.size cannot change from 100Gi to 200Gi"),
        ("", "zookeeper.storage.size=10G", "zookeeper.storage.size cannot change from 10Gi to 10G"),
        ("", "bookie.storage.className=fast", 'className cannot change from "" to "fast"'),
        ("", "zookeeper.replicas=1", "zookeeper.replicas cannot change from 3 to 1"),
        ("", "tlsSecret=tls", "cannot turn TLS on"),
        ("tlsSecret=tls", "", "cannot turn TLS off"),
    ],
)
def test_a_harmful_upgrade_is_refused(before: str, after: str, error: str, tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match=error):
        upgrade(render(before), after, tmp_path)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (EVERYTHING, f"{EVERYTHING},bookie.replicas=4,tlsSecret=renewed,image.tag=next"),
        ("bookie.storage.size=1Ti", "bookie.storage.size=1024Gi"),
        (
            "",
            "tlsSecret=tls,bookie.options={--tls-mode=permissive},"
            "broker.options={--tls-mode,permissive,--tls-port=6651}",
        ),
        ("broker.replicas=0", "broker.replicas=0,tlsSecret=tls"),
    ],
    ids=["other values", "the same size", "permissive TLS", "TLS without brokers"],
)
def test_a_harmless_upgrade_is_accepted(before: str, after: str, tmp_path: Path) -> None:
    upgrade(render(before), after, tmp_path)


@pytest.mark.parametrize(
    ("running", "values", "replicas"),
    [
        (5, "", 2),
        (5, "broker.keepScale=true", 5),
        (5, "broker.keepScale=true,broker.replicas=0", 0),
        (0, "broker.keepScale=true", 2),
    ],
)
def test_an_upgrade_can_keep_the_number_of_brokers(running, values, replicas, tmp_path) -> None:
    objects = upgrade(render(f"broker.replicas={running}"), values, tmp_path)

    [group] = (x for x in of_kind(objects, "StatefulSet") if x["metadata"]["name"] == "demo-broker")
    assert group["spec"]["replicas"] == replicas


@pytest.mark.parametrize(
    ("down", "values"),
    [
        ("zookeeper", "image.tag=next"),
        ("broker", "broker.options={--log-format=json}"),
        ("bookie", "bookie.replicas=3"),
        ("bookie", "bookie.replicas=4,image.tag=next,repair.broker=1"),
        ("bookie", "bookie.replicas=4,image.tag=next,repair.bookie=7"),
    ],
)
def test_no_server_is_stopped_while_one_of_its_kind_is_down(down, values, tmp_path) -> None:
    with pytest.raises(AssertionError, match=f"cannot stop {down} pods .* repair.{down}=1 "):
        upgrade(render("bookie.replicas=4"), values, tmp_path, down)


@pytest.mark.parametrize(
    "values",
    ["bookie.replicas=4", "broker.options={--log-format=json}", "image.tag=next,repair.bookie=1"],
)
def test_a_bookie_that_is_down_allows_other_changes_and_its_repair(values, tmp_path) -> None:
    assert upgrade(render(""), values, tmp_path, "bookie")


def test_node_ports_need_a_known_number_of_brokers() -> None:
    render("broker.keepScale=true")
    with pytest.raises(AssertionError, match="without node ports"):
        render("broker.keepScale=true,externalAccess.host=gate")


def test_a_disk_can_grow_once_its_stateful_set_is_deleted(tmp_path: Path) -> None:
    left = [one for one in render("") if one["metadata"]["name"] != "demo-bookie"]

    upgrade(left, "bookie.storage.size=200Gi", tmp_path)


def write_secrets(folder: Path, generated: Object) -> None:
    authority = trustme.CA()
    certificate = authority.issue_cert(
        LOOPBACK, *(f"*.demo-{role}.space.svc.cluster.local" for role in ("bookie", "broker"))
    )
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
        "broker.options={--set=relays=1},image.tag=latest"
    )
    write_secrets(tmp_path, *of_kind(objects, "Secret"))
    (tmp_path / "pods.yml").write_text(yaml.safe_dump(as_compose_file(objects, "space", tmp_path)))
    monkeypatch.setenv("MAGNETAR_TLS_TRUST_CERTS", str(tmp_path / "tls/ca.crt"))

    with Project(tmp_path / "pods.yml").up() as project:
        eventually_blocking(
            lambda: project.compose("ps").count("(healthy)") == 3 + 3 + 2,
            timeout_s=TIMEOUT_S,
            pause_s=0.5,
        )
        [zookeeper] = pods_of("")["zookeeper"]["spec"]["containers"]
        alive = zookeeper["livenessProbe"]["exec"]["command"]
        project.compose("exec", "-T", "demo-zookeeper-0", *alive)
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
