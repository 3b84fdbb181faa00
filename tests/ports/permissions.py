"""Checks that grants and ACLs allow what they name, and nothing else."""

import json
from contextlib import suppress
from functools import partial

from magnetar.schema_info import SchemaInfo
from tests.ports.case import (
    BOTH,
    GROUP,
    OTHER_GROUP,
    OTHER_TOPIC,
    TOPIC,
    USER,
    USER_GROUP,
    Case,
    denied,
    refusal_of,
)
from tests.ports.drivers import Amqp, Login, Refused
from tests.ports.rules import rule

SCHEMA = SchemaInfo("AVRO", json.dumps({"type": "record", "name": "Row", "fields": []}))


@rule("a login needs the right password")
def wrong_password(case: Case) -> None:
    case.grant(*BOTH)
    case.soon_allowed(case.publishes)
    denied(partial(case.publishes, login=case.login._replace(password="wrong")))


@rule("`produce` on a namespace", "produce")
def produce_on_namespace(case: Case) -> None:
    denied(case.publishes)
    case.grant("produce")
    case.soon_allowed(case.publishes)
    denied(case.consumes)


@rule("`consume` on a namespace", "consume")
def consume_on_namespace(case: Case) -> None:
    denied(case.consumes)
    case.grant("consume")
    case.soon_allowed(case.consumes)
    denied(case.publishes)


@rule("`produce` on a topic", "produce")
def produce_on_topic(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    case.grant("produce", topic=TOPIC)
    case.soon_allowed(case.publishes)
    denied(partial(case.publishes, OTHER_TOPIC))
    denied(case.consumes)


@rule("`consume` on a topic", "consume")
def consume_on_topic(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    case.grant("consume", topic=TOPIC)
    case.soon_allowed(case.consumes)
    denied(partial(case.consumes, OTHER_TOPIC))
    denied(case.publishes)


@rule("a grant's subscription prefix")
def subscription_prefix(case: Case) -> None:
    case.grant("consume", subscription_prefix=GROUP[:4])
    case.soon_allowed(case.consumes)
    denied(partial(case.consumes, group=OTHER_GROUP))


@rule("a grant to a group of users")
def grant_to_group(case: Case) -> None:
    outsider = case.add_user("bob", "others")
    case.grant(*BOTH, role=USER_GROUP)
    for action in (case.publishes, case.consumes):
        case.soon_allowed(action)
        denied(partial(action, login=outsider))


@rule("`admin` on a tenant", "admin")
def administrator(case: Case) -> None:
    denied(case.publishes)
    case.admin.permissions.grant(USER, ["admin"], tenant=case.tenant)
    case.soon_allowed(case.publishes)
    case.consumes()


@rule("another tenant's user of the same name has no rights")
def namesake(case: Case) -> None:
    case.admin.tenants.create(other := f"{case.tenant}-other", admin_roles=[USER])
    stranger = case.add_user(USER, USER_GROUP, tenant=other)
    case.grant(*BOTH)
    case.grant(*BOTH, role=USER_GROUP)
    for action in (case.publishes, case.consumes):
        case.soon_allowed(action)
        denied(partial(action, login=stranger))


def allow_service(case: Case, topic: str = TOPIC, group: str = GROUP, **more: str) -> None:
    case.acl("read", "group", group, **more)
    case.acl("read", "topic", topic, **more)
    case.acl("write", "topic", topic, **more)


def uses_only_its_topic(case: Case) -> None:
    for action in (case.publishes, case.consumes):
        case.soon_allowed(action)
        denied(partial(action, OTHER_TOPIC))


@rule("ACLs for one topic")
def acls_for_topic(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    allow_service(case)
    uses_only_its_topic(case)


@rule("ACLs for a prefix")
def acls_for_prefix(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    allow_service(case, TOPIC[:3], GROUP[:3], pattern_type="prefixed")
    uses_only_its_topic(case)


@rule("Read does not allow Write, nor Write Read")
def acl_operations(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    case.acl("read", "group", GROUP)
    case.acl("read", "topic", TOPIC)
    case.acl("write", "topic", OTHER_TOPIC)
    case.soon_allowed(partial(case.publishes, OTHER_TOPIC))
    case.consumes()
    denied(case.publishes)
    denied(partial(case.consumes, OTHER_TOPIC))


@rule("an ACL for one group")
def acl_for_group(case: Case) -> None:
    allow_service(case)
    case.soon_allowed(case.consumes)
    denied(partial(case.consumes, group=OTHER_GROUP))


@rule("an ACL for one host")
def acl_for_host(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    allow_service(case, OTHER_TOPIC, host="127.0.0.2")
    allow_service(case, host="127.0.0.1")
    uses_only_its_topic(case)


@rule("a denial of a topic wins over a grant")
def denial_of_topic(case: Case) -> None:
    case.add_topic(OTHER_TOPIC)
    case.acl("all", "topic", OTHER_TOPIC, permission="deny")
    case.grant(*BOTH)
    uses_only_its_topic(case)


@rule("a denial of a group wins over a grant")
def denial_of_group(case: Case) -> None:
    case.acl("all", "group", OTHER_GROUP, permission="deny")
    case.grant(*BOTH)
    case.soon_allowed(case.consumes)
    denied(partial(case.consumes, group=OTHER_GROUP))


def creates(case: Case) -> None:
    """Publish to `OTHER_TOPIC`, which does not exist. Raises Refused."""
    with case.connected() as client:
        client.declare(OTHER_TOPIC)
        client.publish(OTHER_TOPIC, b"x")
    assert OTHER_TOPIC in case.topics()


@rule("with ACLs, creating a topic needs Create")
def creation(case: Case) -> None:
    allow_service(case, "*")
    case.soon_allowed(case.publishes)
    denied(partial(creates, case))
    with case.connected() as client:
        assert refusal_of(partial(client.consume, OTHER_TOPIC, GROUP))
    assert OTHER_TOPIC not in case.topics()
    case.acl("create", "topic", OTHER_TOPIC)
    case.soon_allowed(partial(creates, case))


def add_secrets(case: Case) -> Login:
    """Add another topic with a message, a schema and a group. Return a user who may see them."""
    case.add_topic(OTHER_TOPIC)
    insider = case.add_user("boss")
    case.admin.permissions.grant(insider.user, ["admin"], tenant=case.tenant)
    case.soon_allowed(partial(case.consumes, OTHER_TOPIC, OTHER_GROUP, insider))
    for topic in (TOPIC, OTHER_TOPIC):
        case.feed(b"x", topic=topic)
        case.admin.schemas.upload(case.full(topic), SCHEMA)
    return insider


def hide_by_denial(case: Case) -> None:
    case.acl("all", "topic", OTHER_TOPIC, permission="deny")
    case.acl("all", "group", OTHER_GROUP, permission="deny")
    case.grant(*BOTH)


def reveals(request) -> bool:
    try:
        text = repr(request())
    except Refused as refused:
        text = str(refused)
    return OTHER_TOPIC in text or OTHER_GROUP in text


def lists_no_other(case: Case, restrict) -> None:
    insider = add_secrets(case)
    restrict(case)
    case.soon_allowed(case.consumes)
    controls = case.client(insider).listings(GROUP)
    assert controls, "the port has no listing"
    for name, request in case.client().listings(GROUP).items():
        case.until(partial(reveals, controls[name]), f"{name} shows an administrator the name")
        assert not reveals(request), f"{name} reveals another topic or group"
        if restrict is hide_by_denial and not name.startswith("/registry"):
            request()  # it leaves the name out; only the schema registry refuses the whole list


def describes_no_other(case: Case, restrict) -> None:
    insider = add_secrets(case)
    restrict(case)
    case.soon_allowed(case.consumes)
    controls = case.client(insider).descriptions(OTHER_TOPIC, OTHER_GROUP)
    assert controls, "the port has no description"
    for name, request in case.client().descriptions(OTHER_TOPIC, OTHER_GROUP).items():
        controls[name]()
        denied(request, name)


for _who, _restrict in (("a service", allow_service), ("a denied user", hide_by_denial)):
    rule(f"{_who} cannot list other topics or groups")(partial(lists_no_other, restrict=_restrict))
    rule(f"{_who} cannot describe other topics or groups")(
        partial(describes_no_other, restrict=_restrict)
    )


@rule("an exclusive queue belongs to its connection")
def exclusive_queue(case: Case) -> None:
    case.admin.permissions.grant(USER, ["admin"], tenant=case.tenant)
    case.soon_allowed(case.consumes)
    owner = Amqp(case.cluster, case.namespace, case.login)
    case.stack.callback(owner.close)
    owner.declare("private", exclusive=True)
    owner.publish("private", b"secret")
    topic = case.admin.queues.get("private", namespace=case.namespace).queue.topic
    for name in ("private", topic):
        with suppress(Refused), case.connected() as client:
            poll = client.consume(name, "queue")
            assert name != topic, "its topic has accepted a consumer"
            assert not poll()  # the persistent topic with the queue's name is another one
    poll = owner.consume("private", GROUP)
    case.until(lambda: b"secret" in poll(), "the owner gets its message")
