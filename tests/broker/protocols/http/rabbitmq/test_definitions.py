"""The routes for permissions and definitions."""

import pytest

from tests.broker.protocols.http.rabbitmq.conftest import ours, token

pytestmark = pytest.mark.extended

PATTERNS = {"configure": "^a", "write": "", "read": ".*"}


def test_a_permission_is_set_listed_and_deleted(api):
    user, path = f"u{api.host}", f"permissions/@/u{api.host}"
    api.create(f"users/{user}", {"password": "a long password", "tags": "management"})
    assert api("GET", path).status == 404
    for invalid in ({"configure": ""}, PATTERNS | {"read": "("}):
        assert api("PUT", path, invalid).status == 400
    assert api("PUT", f"permissions/none/{user}", PATTERNS).status == 400
    assert [api("PUT", path, PATTERNS).status for _ in range(2)] == [201, 204]

    expected = {"user": user, "vhost": api.host, **PATTERNS}
    assert api.get(path) == expected
    assert api.get(f"users/{user}/permissions") == [expected]
    assert expected in api.get("permissions")
    assert expected in api.get("vhosts/@/permissions")
    own = api.as_user((user, "a long password"))
    for method, refused in (("GET", "permissions"), ("PUT", path), ("GET", "definitions")):
        assert own(method, refused, PATTERNS).status == 401

    assert [api("DELETE", path).status for _ in range(2)] == [204, 404]
    api("DELETE", f"users/{user}")


@ours
def test_an_imported_monitoring_user_reads_queues_and_changes_nothing(api):
    user = f"u{api.host}"
    document = {
        "explanation": "longer than other requests may be" * 40_000,
        "users": [{"name": user, "password": "a long password", "tags": "monitoring"}],
        "vhosts": [{"name": api.host}],
        "queues": [{"name": "jobs", "vhost": api.host}],
    }
    response = api("POST", "definitions", document)
    assert (response.status, len(response.body["left_out"])) == (200, 1)

    keda = api.as_user((user, "a long password"))
    assert keda.get("queues/@/jobs")["messages"] == 0
    assert [(one["name"], one["messages"]) for one in keda.get("queues/@")] == [("jobs", 0)]
    assert keda("DELETE", "queues/@/jobs").status == 401
    assert keda("POST", "definitions", document).status == 401
    api("DELETE", f"users/{user}")


def test_the_definitions_of_one_virtual_host_are_copied_to_another(api):
    api.create("queues/@/jobs", {"durable": True})
    api.create("policies/@/short", {"pattern": "^j", "definition": {"max-length": 1}})
    exported = api.get("definitions/@")
    assert api("POST", "definitions/@-copy", exported).status == 404
    api.create("vhosts/@-copy")
    assert api("POST", "definitions/@-copy", exported).status == 204

    copy = api.get("definitions/@-copy")
    assert (copy["queues"], copy["policies"]) == (exported["queues"], exported["policies"])
    hosts = [one["vhost"] for one in api.get("definitions")["policies"]]
    assert {api.host, f"{api.host}-copy"} <= {*hosts}
    api("DELETE", "vhosts/@-copy")


@ours
def test_an_import_that_the_caller_may_make_only_in_part_is_refused(api, admin):
    admin.permissions.grant("app", ["produce"], namespace=f"public/{api.host}")
    document = {
        "queues": [{"name": "jobs", "vhost": api.host}],
        "permissions": [{"user": "app", "vhost": api.host, **PATTERNS}],
    }
    assert api.as_user(token("app"))("POST", "definitions", document).status == 401
    assert api.get("queues/@") == []


def test_a_virtual_host_keeps_its_description_and_tags(apis):
    def labels():
        found = apis[1].get("vhosts/@")
        return found["description"], found["tags"]

    api = apis[0]
    assert api("PUT", "vhosts/@", {"description": "Bills", "tags": "eu, live"}).status == 204
    assert labels() == ("Bills", ["eu", "live"])
    exported = [one for one in api.get("definitions")["vhosts"] if one["name"] == api.host]

    assert api("PUT", "vhosts/@").status == 204
    assert labels() == ("", [])

    assert api("POST", "definitions", {"vhosts": exported}).status == 204
    assert labels() == ("Bills", ["eu", "live"])
