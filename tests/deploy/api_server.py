"""A mock of the Kubernetes API server, with as much as Helm needs to render a chart's `lookup`."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from server.local.ports import LOOPBACK
from tests.deploy.pods import Object

KINDS = {
    "v1": {"services": "Service", "secrets": "Secret", "serviceaccounts": "ServiceAccount"},
    "apps/v1": {"statefulsets": "StatefulSet"},
    "policy/v1": {"poddisruptionbudgets": "PodDisruptionBudget"},
    "networking.k8s.io/v1": {"networkpolicies": "NetworkPolicy", "ingresses": "Ingress"},
    "monitoring.coreos.com/v1": {"podmonitors": "PodMonitor"},
}


def _discovery() -> dict[str, Object]:
    pages: dict[str, Object] = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {
            "kind": "APIGroupList",
            "groups": [
                {
                    "name": one.partition("/")[0],
                    "versions": [{"groupVersion": one, "version": "v1"}],
                }
                for one in KINDS
                if "/" in one
            ],
        },
    }
    for version, kinds in KINDS.items():
        pages[f"/apis/{version}" if "/" in version else f"/api/{version}"] = {
            "kind": "APIResourceList",
            "groupVersion": version,
            "resources": [
                {"name": name, "kind": kind, "namespaced": True, "verbs": ["get"]}
                for name, kind in kinds.items()
            ],
        }
    return pages


@contextmanager
def api_server(stateful_sets: list[Object], folder: Path) -> Iterator[Path]:
    """Serve the StatefulSets in the namespace `space`, and yield a kubeconfig file."""
    pages = _discovery() | {
        f"/apis/apps/v1/namespaces/space/statefulsets/{one['metadata']['name']}": one
        for one in stateful_sets
    }

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            page = pages.get(self.path.partition("?")[0])
            self.send_response(200 if page else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(page or {}).encode())

        def log_message(self, *_arguments: object) -> None:
            pass

    with ThreadingHTTPServer((LOOPBACK, 0), Handler) as server:
        kubeconfig = folder / "kubeconfig"
        kubeconfig.touch(0o600)
        kubeconfig.write_text(
            json.dumps(
                {
                    "apiVersion": "v1",
                    "kind": "Config",
                    "current-context": "mock",
                    "contexts": [{"name": "mock", "context": {"cluster": "mock"}}],
                    "clusters": [
                        {
                            "name": "mock",
                            "cluster": {"server": f"http://{LOOPBACK}:{server.server_port}"},
                        }
                    ],
                }
            )
        )
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield kubeconfig
        finally:
            server.shutdown()
            thread.join()
