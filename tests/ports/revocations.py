"""Checks that a client that is already connected stops when it loses its rights."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from magnetar.admin.acl_values import AclFilter
from magnetar.identity import token_id
from tests.broker.access.guarded import KEY
from tests.ports.case import BOTH, GROUP, TOPIC, USER, USER_GROUP, Case, denied, refusal_of
from tests.ports.drivers import Login, Refused
from tests.ports.permissions import allow_service
from tests.ports.rules import rule


def start_clients(case: Case, login: Login) -> Callable[[], None]:
    """Start a producer and a consumer. Return a function that sees both stop."""
    publish = partial(case.client(login).publish, TOPIC, b"x")
    publish()
    poll = case.client(login).consume(TOPIC, GROUP)
    case.delivers(poll)

    def see_them_stop() -> None:
        case.soon_refused(poll)
        case.soon_refused(publish)
        stored = case.stats().messages
        case.feed(b"secret")
        assert refusal_of(publish)
        with suppress(Refused):
            assert b"secret" not in poll()
        denied(partial(case.publishes, login=login))
        assert case.stats().messages == stored + 1

    return see_them_stop


def stops(case: Case, revoke: Callable[[], object], login: Login | None = None) -> None:
    case.soon_allowed(partial(case.publishes, login=login))
    see_them_stop = start_clients(case, login or case.login)
    revoke()
    see_them_stop()


@rule("revoking a grant stops clients")
def grant_revoked(case: Case) -> None:
    case.grant(*BOTH)
    stops(case, partial(case.admin.permissions.revoke, USER, namespace=case.namespace))


@rule("deleting an ACL stops clients")
def acl_deleted(case: Case) -> None:
    allow_service(case)
    stops(case, partial(case.admin.acls.delete, case.namespace, AclFilter(name=TOPIC)))


@rule("a new denial stops clients")
def denial_added(case: Case) -> None:
    case.grant(*BOTH)
    stops(case, partial(case.acl, "all", "topic", TOPIC, permission="deny"))


@rule("deleting a user stops its clients")
def user_deleted(case: Case) -> None:
    case.grant(*BOTH)
    stops(case, partial(case.admin.users.delete, USER, tenant=case.tenant))


@rule("leaving a group stops a user's clients")
def group_left(case: Case) -> None:
    case.grant(*BOTH, role=USER_GROUP)
    stops(case, partial(case.admin.users.set_groups, USER, [], tenant=case.tenant))


@rule("removing a password or an access key stops its clients")
def password_removed(case: Case) -> None:
    case.grant(*BOTH)
    users, renewed = case.admin.users, case.login._replace(password="the next password")
    users.set_password(USER, renewed.password, tenant=case.tenant, keep_previous=True)
    renewed = case.with_access_key(renewed)
    if old_key := case.login.access_key:
        stops(case, partial(users.delete_access_key, USER, old_key, tenant=case.tenant))
    else:
        stops(case, partial(users.end_rotation, USER, tenant=case.tenant))
    case.publishes(login=renewed)


def with_token(case: Case, **claims: int) -> Login:
    return Login(case.tenant, USER, token=KEY.sign({"sub": USER, "jti": case.tenant, **claims}))


@rule("revoking a token stops its clients")
def token_revoked(case: Case) -> None:
    case.grant(*BOTH)
    login = with_token(case)
    stops(case, partial(case.admin.access.revoke_token, token_id(login.token)), login)


@rule("a token's expiry stops its clients")
def token_expired(case: Case) -> None:
    case.grant(*BOTH)
    case.soon_allowed(case.publishes)
    for lifetime_s in (3, 8, 20):  # on a busy machine, a token can expire before its clients start
        ends_s = int(time.time()) + lifetime_s
        try:
            see_them_stop = start_clients(case, with_token(case, exp=ends_s))
        except Refused:
            if time.time() < ends_s:
                raise
        else:
            return see_them_stop()
    raise AssertionError("each token expired before its clients had started")


@rule("a harmless change to a user under load denies nothing")
def groups_added(case: Case) -> None:
    case.grant(*BOTH)
    case.soon_allowed(case.publishes)
    confirmed: list[bytes] = []
    stopped = threading.Event()

    def publish() -> None:
        while not stopped.is_set():
            try:
                with case.connected() as client:
                    while not stopped.is_set():
                        payload = b"load %d" % len(confirmed)
                        client.publish_with_checks(TOPIC, payload)
                        confirmed.append(payload)
            except Refused as refused:  # the connection may end
                assert not refused.is_denial, refused

    def see_progress() -> None:
        wanted = len(confirmed) + 10
        case.until(lambda: len(confirmed) >= wanted or load.done(), "the client publishes")

    before = case.stats().messages
    load = case.in_background(publish)
    try:
        for number in range(5):
            see_progress()
            case.admin.users.set_groups(USER, [USER_GROUP, f"team-{number}"], tenant=case.tenant)
        see_progress()
    finally:
        stopped.set()
    load.result()
    assert case.stats().messages >= before + len(confirmed)
    case.consumes()
