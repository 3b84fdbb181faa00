"""Finds the clients that keep being refused, with one finding for all that share a cause."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from broker.access.authenticator import NO_CREDENTIALS
from broker.access.providers import WRONG_PASSWORD
from broker.access.refusals import LIMIT, NAMESPACE, PERMISSION, UNKNOWN_USER
from broker.service.doctor.findings import WARNING, FindingCode, counted, magnetar
from magnetar.admin.inspection_values import Finding, Subject
from magnetar.admin.values import Refusal
from metadata.brokers import AMQP, GRPC, HTTP, KAFKA, MQTT, PULSAR, ROCKETMQ
from tenants.roles import split_role

MAX_FINDINGS: Final = 20
SHOWN_HOSTS: Final = 3
_CLIENTS: Final = {
    GRPC: "SDK",
    HTTP: "HTTP",
    PULSAR: "Pulsar",
    KAFKA: "Kafka",
    AMQP: "AMQP",
    MQTT: "MQTT",
    ROCKETMQ: "RocketMQ",
}
_MQTT_EFFECTS: Final = {
    "publish-mqtt": "its messages to that MQTT topic reach no subscriber",
    "subscribe-mqtt": "it gets no messages for that MQTT filter",
}
_LOGIN_NAMES: Final = {KAFKA: "TENANT/NAMESPACE/NAME", MQTT: "TENANT/NAMESPACE/NAME"}
_LOGINS: Final = {
    PULSAR: "give the client an authentication by token, password or certificate",
    KAFKA: "set the client's security.protocol to SASL_SSL or SASL_PLAINTEXT, with a user",
    AMQP: "give the client a user name and a password",
    MQTT: "give the client a user name and a password",
    ROCKETMQ: "give the client an access key and its secret key",
}


def of_refusals(refusals: Iterable[Refusal]) -> Iterator[Finding]:
    """Yield the findings for the causes that have refused the most requests."""
    by_cause: dict[tuple[str, ...], list[Refusal]] = {}
    for one in refusals:
        key = one.user or one.role, one.tenant, one.protocol, one.cause, one.reason
        by_cause.setdefault(key, []).append(one)
    worst = sorted(by_cause.values(), key=lambda same: -sum(one.count for one in same))
    yield from map(_finding, worst[:MAX_FINDINGS])
    if omitted := worst[MAX_FINDINGS:]:
        yield Finding(
            WARNING,
            FindingCode.ACCESS_REFUSED,
            f"clients are refused for {counted(len(omitted), 'more reason')}",
            "they cannot do their work",
            "see the list of refusals",
            _listing(omitted[0][0]),
        )


def _finding(same: Sequence[Refusal]) -> Finding:
    one, hosts = same[0], sorted({each.host for each in same})
    user, where = one.user or one.role, ", ".join(hosts[:SHOWN_HOSTS])
    if len(hosts) > SHOWN_HOSTS:
        where += f" and {counted(len(hosts) - SHOWN_HOSTS, 'more host')}"
    client = f"the {_CLIENTS[one.protocol]} client" if one.protocol in _CLIENTS else "a client"
    of_user = f" of user {user!r}" if user else ""
    problem, remedy, command = _advice(one)
    times = counted(sum(each.count for each in same), "request")
    is_login = one.resource == "the cluster" or one.cause == LIMIT
    effect = "it cannot connect" if is_login else f"it cannot use {one.resource}"
    if one.question and one.question.action in _MQTT_EFFECTS:
        effect = _MQTT_EFFECTS[one.question.action]
    return Finding(
        WARNING,
        FindingCode.ACCESS_REFUSED,
        f"{client}{of_user} at {where} {'is' if one.enforced else 'would be'} refused: {problem}",
        f"{effect}{'' if one.enforced else ' once access control is enforced'} ({times} so far)",
        remedy,
        command or _listing(one),
        subject=Subject("user", _namespace_of(one), user) if user else None,
    )


def _advice(one: Refusal) -> tuple[str, str, str]:
    """Return the problem, its remedy, and a command that applies the remedy if there is one."""
    problem, _, remedy = one.reason.partition("; ")
    home, name = split_role(one.user)
    in_tenant = {"tenant": one.tenant} if one.tenant else {}
    if one.cause == UNKNOWN_USER:
        place = f"the cluster nor the tenant {one.tenant} stores" if one.tenant else ""
        return (
            f"neither {place} this user" if place else "the cluster stores no such user",
            "correct the client's user name, in which a tenant's user is"
            f" {_LOGIN_NAMES.get(one.protocol, 'TENANT/NAME')}, or create the user; if it is in a"
            " users file or a directory, correct its password",
            magnetar("admin access roles", **in_tenant),
        )
    if one.reason == WRONG_PASSWORD and one.cause:
        return (
            "its password is wrong",
            "give the client the user's password, or set a new one",
            magnetar("admin users set-password", name, tenant=home)
            if home
            else magnetar("admin users set-password --cluster", name),
        )
    if one.cause == PERMISSION and one.command:
        is_denial = problem.startswith("an ACL denies")
        remedy = (
            "delete the ACL" if is_denial else "grant the permission if the user should have it"
        )
        return problem, f"{remedy}, or correct the client's settings", one.command
    if problem == NO_CREDENTIALS:
        return "it sends no credentials", _LOGINS.get(one.protocol, remedy), ""
    if one.cause == NAMESPACE:
        remedy = "correct the namespace or virtual host in the client's settings, or create it"
    elif not one.cause:
        remedy = "give the client valid credentials, or grant what the list of refusals names"
    elif one.cause == LIMIT:
        problem, _, remedy = one.reason.rpartition("; ")
        return problem, remedy, magnetar("admin connections list", **in_tenant)
    return problem, remedy or "give the client valid credentials", ""


def _namespace_of(one: Refusal) -> str:
    return "/".join(one.question.namespace.split("/")[:2]) if one.question else ""


def _listing(one: Refusal) -> str:
    return magnetar("admin access refused", **({"tenant": one.tenant} if one.tenant else {}))
