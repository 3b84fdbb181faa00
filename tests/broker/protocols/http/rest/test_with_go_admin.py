"""The tests of Pulsar's Go admin client, unmodified. docs/reference/rest.md gives the totals."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import REPOSITORY
from tests.programs import needs

MODULE, VERSION = "github.com/apache/pulsar-client-go", "v0.21.0"
PACKAGES = "./pulsaradmin/..."
ISOLATED = ("unshare", "--map-root-user", "--net", "--pid", "--kill-child")
"""Only loopback, and no process outlives the test."""
EXPECTED_FAILURES = {
    "Pulsar's binary protocol, to publish": [
        "TestGetMessageByID",
        "TestGetMessageID",
        "TestGetMessagesByID",
        "TestNonPartitionState",
        "TestPartitionState",
        "TestPartitionedTopicStatsTimestamps",
        "TestPeekMessageForPartitionedTopic",
        "TestPeekMessagesWithProperties",
        "TestTopicStatsTimestamps",
    ],
    "a bucket per namespace or topic": [
        "TestNamespaceOffloadPoliciesIntegration",
        "TestOffloadPolicies",
        "TestOffloadPoliciesAppliedIntegration",
    ],
    "the route replicatorDispatchRate": ["TestReplicatorDispatchRate"],
    "a policy that Magnetar lacks": [
        "TestDeduplicationSnapshotInterval",
        "TestNamespaces_BookieAffinityGroup",
    ],
    "relativeToPublishRate": ["TestSubscriptionDispatchRate"],
    "grants on single subscriptions": ["TestRevokeSubPermission"],
    "to change a broker's settings while it runs": [
        "TestUpdateDynamicConfiguration",
        "TestUpdateDynamicConfigurationEscapedValueE2E",
        "TestUpdateDynamicConfigurationWithCustomURL",
    ],
    "Pulsar's exact words in a refusal": [
        "TestNamespaces_SetMaxTopicsPerNamespace",
        "TestNamespaces_SetSchemaCompatibilityStrategy",
        "TestNamespaces_SetSubscriptionExpirationTime",
        "TestSetTopicAutoCreation",
    ],
}
"""The tests that fail or skip themselves, by what they need."""


def output_of(*command: object, **options) -> str:
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
@pytest.mark.timeout(1_200)
@needs("go", "unshare", "ip")
def test_the_documented_tests_pass(tmp_path: Path) -> None:
    if subprocess.run([*ISOLATED, "true"]).returncode:
        pytest.skip("this user may not make network namespaces")
    page = " ".join((REPOSITORY / "docs/reference/rest.md").read_text().split())
    listed = [name for names in EXPECTED_FAILURES.values() for name in names]
    module = output_of("go", "mod", "download", "-json", f"{MODULE}@{VERSION}", cwd=tmp_path)
    source = json.loads(module)["Dir"]
    output_of("go", "test", "-c", "-vet=off", "-o", f"{tmp_path}/", PACKAGES, cwd=source)
    (tmp_path / "packages").write_text(
        output_of(
            "go",
            "list",
            "-f",
            "{{if or .TestGoFiles .XTestGoFiles}}{{.Dir}}{{end}}",
            PACKAGES,
            cwd=source,
        )
    )

    results = json.loads(
        output_of(
            *ISOLATED,
            sys.executable,
            "-m",
            "tests.broker.protocols.http.rest.go_suite",
            tmp_path,
            *listed,
            env={
                "HOME": str(tmp_path),
                **{name: os.environ[name] for name in ("PATH", "PYTHONPATH")},
            },
        )
    )

    failed = {one["name"]: one["output"] for one in results if not one["passed"]}
    assert sorted(failed) == sorted(listed), "\n".join(
        output for name, output in failed.items() if name not in listed
    )
    calling = sum(one["passed"] and one["called"] for one in results)
    assert (
        f"{VERSION}: {len(results) - len(failed)} of its {len(results)} tests pass, and {calling}"
        " of those call the broker"
    ) in page
