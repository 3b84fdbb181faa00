"""Describes and changes the SCRAM credentials of the users of the connection's tenant."""

import hashlib
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Final

from broker.access.audit import audited
from broker.access.rules import Resource
from broker.api.refusal import Refusal
from broker.protocols.kafka.client import DESCRIBE_TIMEOUT_S, KafkaClient, concurrently
from broker.protocols.kafka.errors import FAILURES, USERS, KafkaCode, described
from broker.protocols.kafka.messages import users as wire
from broker.service.administration import operations as ops
from broker.service.administration.operations import AdministrationApi
from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, ResourceNotFound
from metadata.users import Verifier
from tenants.passwords import HASH_NAMES, SCRAM_SHA_256, SCRAM_SHA_512, check_verifier, verifier_of

MECHANISMS: Final = {1: SCRAM_SHA_256, 2: SCRAM_SHA_512}
"""The mechanisms by their numbers in requests and responses."""

Change = wire.Deletion | wire.Upsertion


class Users:
    """Handles the requests about users of one connection."""

    def __init__(self, client: KafkaClient) -> None:
        self._client = client

    async def describe(
        self, request: wire.DescribeUserScramCredentialsRequest
    ) -> wire.DescribeUserScramCredentialsResponse:
        """Return mechanisms and iterations. Without names, list all users that have any."""
        named = Counter(one.name for one in request.users or ())
        try:
            async with self._request(ops.Users.list) as api:
                names = [*named] or await api.users.list(self._client.namespace.tenant)
                found = await concurrently(names, partial(self._describe, api), DESCRIBE_TIMEOUT_S)
        except FAILURES as error:
            return wire.DescribeUserScramCredentialsResponse(0, *described(error, USERS))
        results = []
        for name, one in found.items():
            if named[name] > 1:
                problem = "the request names this user twice; name it once"
                results.append(wire.DescribedUser(name, KafkaCode.DUPLICATE_RESOURCE, problem))
            elif not isinstance(one, Exception):
                results.append(wire.DescribedUser(name, credentials=one))
            elif named or not isinstance(one, ResourceNotFound):
                results.append(wire.DescribedUser(name, *described(one, USERS)))
        return wire.DescribeUserScramCredentialsResponse(users=results)

    async def _describe(self, api: AdministrationApi, name: str) -> list[wire.CredentialInfo]:
        try:
            user = await api.users.get(self._client.namespace.tenant, name)
        except InvalidArgument as error:
            raise ResourceNotFound(str(error)) from None
        found = [
            wire.CredentialInfo(number, verifiers[0].iterations)
            for number, mechanism in MECHANISMS.items()
            if (verifiers := user.verifiers(mechanism))
        ]
        if not found:
            raise ResourceNotFound(f"user {quoted(name)} has no SCRAM credential; set a password")
        return found

    async def alter(
        self, request: wire.AlterUserScramCredentialsRequest
    ) -> wire.AlterUserScramCredentialsResponse:
        """Set or delete credentials. If one change is invalid, its user is not changed at all."""
        changes: defaultdict[str, list[Change]] = defaultdict(list)
        requested: list[Change] = [*request.deletions, *request.upsertions]
        for one in requested:
            changes[one.name].append(one)
        results: dict[str, tuple[KafkaCode, str | None]] = {}
        try:
            async with self._request(ops.Users.set_verifier) as api:
                for name, own in changes.items():
                    try:
                        await self._alter(api, name, own)
                        results[name] = KafkaCode.NONE, None
                    except FAILURES as error:
                        results[name] = described(error, USERS)
        except FAILURES as error:
            results = dict.fromkeys(changes, described(error, USERS)) | results
        return wire.AlterUserScramCredentialsResponse(
            users=[wire.AlteredUser(name, *result) for name, result in results.items()]
        )

    async def _alter(self, api: AdministrationApi, name: str, changes: Sequence[Change]) -> None:
        mechanisms = [_mechanism(one.mechanism) for one in changes]
        verifiers = [_verifier(one) for one in changes if isinstance(one, wire.Upsertion)]
        if len({*mechanisms}) < len(changes) or 0 < len(verifiers) < len(changes):
            raise Refusal(
                KafkaCode.DUPLICATE_RESOURCE,
                "the request changes a credential twice, or both sets and deletes credentials of"
                " this user; send separate requests",
            )
        tenant, verb = self._client.namespace.tenant, "set" if verifiers else "delete"
        action = f"{verb} {' and '.join(mechanisms)} of user {quoted(name)} of tenant {tenant}"
        with audited(self._client.principal, action):
            for verifier in verifiers:
                await api.users.set_verifier(tenant, name, verifier)
            if not verifiers:
                user = await api.users.get(tenant, name)
                # A missing credential comes first, so that its error prevents the other deletion.
                for mechanism in sorted(mechanisms, key=lambda one: len(user.verifiers(one))):
                    await api.users.delete_verifier(tenant, name, mechanism)

    def _request(self, operation: ops.Declared) -> AbstractAsyncContextManager[AdministrationApi]:
        client = self._client
        return client.context.administration.request(
            client.principal, operation, Resource(client.namespace.tenant), audit=None
        )


def _mechanism(number: int) -> str:
    if number not in MECHANISMS:
        raise Refusal(
            KafkaCode.UNSUPPORTED_SASL_MECHANISM,
            f"unknown SCRAM mechanism {number}; use {' or '.join(MECHANISMS.values())}",
        )
    return MECHANISMS[number]


def _verifier(given: wire.Upsertion) -> Verifier:
    mechanism = _mechanism(given.mechanism)
    size_bytes = hashlib.new(HASH_NAMES[mechanism]).digest_size
    if len(given.salted_password) != size_bytes:
        raise InvalidArgument(
            f"the salted password has {len(given.salted_password):,} bytes; send the {size_bytes}"
            f" bytes of {mechanism}"
        )
    verifier = verifier_of(mechanism, given.iterations, given.salt, given.salted_password)
    check_verifier(verifier)
    return verifier
