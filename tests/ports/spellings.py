"""Checks that a user is the same under each of its names, and differs from the cluster's user."""

from functools import partial

from magnetar.admin.acl_values import Acl, AclFilter, PatternPermission
from metadata.brokers import AMQP, KAFKA
from tests.ports.case import BOTH, GROUP, OTHER_TOPIC, TOPIC, USER, Case, denied, refusal_of
from tests.ports.rules import rule

SPELLINGS = (
    "{user}",
    "tenant:{tenant}/{user}",
    "{tenant}/{user}",
    "{namespace}/{user}",
    "{namespace}/{topic}/{user}",
)


def spelled(case: Case, spelling: str) -> str:
    return spelling.format(tenant=case.tenant, namespace=case.namespace, topic=TOPIC, user=USER)


def allowed(case: Case) -> None:
    case.soon_allowed(case.publishes)
    case.soon_allowed(case.consumes)


def refused(case: Case) -> None:
    case.soon_refused(case.publishes)
    denied(case.publishes)


def grant(case: Case, name: str, other: str) -> None:
    case.grant(*BOTH, role=name)
    case.soon_allowed(case.publishes)
    case.grant("consume", role=other)
    refused(case)
    case.consumes()
    case.admin.permissions.revoke(name, namespace=case.namespace)
    case.soon_refused(case.consumes)


def administration(case: Case, name: str, other: str) -> None:
    case.admin.permissions.grant(name, ["admin"], tenant=case.tenant)
    case.soon_allowed(case.publishes)
    case.admin.permissions.revoke(other, tenant=case.tenant)
    refused(case)


def acl(case: Case, name: str, other: str) -> None:
    resources = (("topic", TOPIC), ("group", GROUP))
    acls = [Acl(f"User:{name}", "all", *resource) for resource in resources]
    case.admin.acls.create(case.namespace, acls)
    allowed(case)
    case.admin.acls.delete(case.namespace, AclFilter(principal=f"User:{other}"))
    refused(case)


def denial(case: Case, name: str, other: str) -> None:
    case.admin.acls.create(
        case.namespace, [Acl(f"User:{name}", "all", "topic", TOPIC, permission="deny")]
    )
    case.grant(*BOTH, role=other)
    case.add_topic(OTHER_TOPIC)
    case.soon_allowed(partial(case.publishes, OTHER_TOPIC))
    denied(case.publishes)
    denied(case.consumes)
    case.admin.acls.delete(case.namespace, AclFilter(principal=f"User:{other}"))
    case.soon_allowed(case.publishes)


def patterns(case: Case, name: str, other: str) -> None:
    case.admin.queues.create(TOPIC, namespace=case.namespace)
    case.admin.permissions.set_patterns(case.namespace, PatternPermission(name, write=".*"))
    case.soon_allowed(case.publishes)
    case.admin.permissions.set_patterns(case.namespace, PatternPermission(other))
    refused(case)


def with_spellings(check, spelling: str, other: str, case: Case) -> None:
    check(case, spelled(case, spelling), spelled(case, other))


for _check in (grant, administration, acl, denial, patterns):
    for _number, _spelling in enumerate(SPELLINGS):
        _other = SPELLINGS[_number - 1]
        rule(f"spelling: {_check.__name__} for {_spelling}, changed as {_other}")(
            partial(with_spellings, _check, _spelling, _other)
        )


@rule("an ACL holds under both spellings of a queue's name")
def queue_names(case: Case) -> None:
    queue = "pay roll"
    topic = "pay%20roll"
    case.admin.queues.create(queue, namespace=case.namespace)

    def publishes() -> None:
        with case.connected() as client:
            client.publish(queue if case.port == AMQP else topic, b"x")

    for name, other in ((queue, topic), (topic, queue)):
        case.acl("write", "topic", name)
        case.soon_allowed(publishes)
        case.acl("all", "topic", other, permission="deny")
        case.soon_refused(publishes)
        case.admin.acls.delete(case.namespace, AclFilter(name=name))
        assert not case.admin.acls.list(case.namespace)
    assert case.stats(topic).messages >= 2


@rule("a user of the cluster does not hide the tenant's user of its name")
def clusters_namesake(case: Case) -> None:
    login = case.add_user(f"backup-{case.tenant}")
    case.admin.users.create(login.user, "another password", tenant="")
    case.grant(*BOTH, role=login.name)
    case.admin.permissions.revoke(login.user, namespace=case.namespace)
    # SCRAM can try only one user, so the tenant's gives its whole name after the namespace.
    own_login = login._replace(user=login.name) if case.port == KAFKA else login
    case.soon_allowed(partial(case.publishes, login=own_login))
    assert refusal_of(partial(case.publishes, login=login._replace(password="another password")))
