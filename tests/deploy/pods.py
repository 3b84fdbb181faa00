"""Translates the chart's StatefulSets to a compose file, so that its pods run without Kubernetes.

Images, commands, variables, secrets, DNS names, readiness probes and node ports are the chart's.
"""

from pathlib import Path
from typing import Any

Object = dict[str, Any]


def of_kind(objects: list[Object], kind: str) -> list[Object]:
    return [one for one in objects if one["kind"] == kind]


def as_compose_file(objects: list[Object], namespace: str, secrets: Path) -> Object:
    """Return the compose file for the chart's objects. `secrets` has a folder for each Secret."""
    services: Object = {}
    for group in of_kind(objects, "StatefulSet"):
        spec = group["spec"]["template"]["spec"]
        for ordinal in range(group["spec"]["replicas"]):
            pod = f"{group['metadata']['name']}-{ordinal}"
            host = f"{pod}.{group['spec']['serviceName']}.{namespace}.svc.cluster.local"
            before = {
                f"{pod}-{one['name']}": _service(pod, spec, one, secrets)
                for one in spec.get("initContainers", [])
            }
            [container] = spec["containers"]
            services |= before
            services[pod] = _service(pod, spec, container, secrets) | {
                "networks": {"default": {"aliases": [host]}},
                "restart": "always",
                "healthcheck": _healthcheck(container["readinessProbe"]),
                "depends_on": {
                    name: {"condition": "service_completed_successfully"} for name in before
                },
            }
    for spec in (one["spec"] for one in of_kind(objects, "Service")):
        if pod := spec["selector"].get("statefulset.kubernetes.io/pod-name"):
            services[pod]["ports"] = [
                f"127.0.0.1:{port['nodePort']}:{port['port']}" for port in spec["ports"]
            ]
    return {"services": services}


def _service(pod: str, spec: Object, container: Object, secrets: Path) -> Object:
    def expand(text: str) -> str:
        by_kubelet = text.replace("$(POD)", pod).replace("$$", "$")
        return by_kubelet.replace("$", "$$")  # Compose must expand nothing

    folders = {
        one["name"]: secrets / one["secret"]["secretName"]
        for one in spec["volumes"]
        if "secret" in one
    }
    return {
        "image": container["image"],
        "read_only": True,
        "environment": {
            one["name"]: expand(one["value"]) for one in container["env"] if "value" in one
        }
        | {"POD": pod},
        "volumes": [
            f"{folders[one['name']]}:{one['mountPath']}:ro"
            if one["name"] in folders
            else one["mountPath"]
            for one in container["volumeMounts"]
        ],
    } | {
        key: [*map(expand, container[field])]
        for key, field in {"entrypoint": "command", "command": "args"}.items()
        if field in container
    }


def _healthcheck(probe: Object) -> Object:
    fetch = "import urllib.request as r; r.urlopen('http://127.0.0.1:{port}{path}')"
    command = (
        probe["exec"]["command"]
        if "exec" in probe
        else ["python3", "-c", fetch.format(**probe["httpGet"])]
    )
    return {"test": ["CMD", *command], "interval": f"{probe['periodSeconds']}s"}
