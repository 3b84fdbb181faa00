"""The identity of a stored user, which remembers the password or access key that proved it."""

from dataclasses import dataclass, field, replace

from magnetar.identity import Identity
from metadata.users import AccessKeyRecord, UserRecord, Verifier
from tenants.roles import tenant_role
from tenants.user_cache import UserCache


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredIdentity(Identity):
    """A stored user at its login. `secret` is the verifier, hash or access key that matched."""

    user: UserRecord = field(repr=False)
    secret: Verifier | str | AccessKeyRecord = field(repr=False)

    @classmethod
    def of(cls, user: UserRecord, secret: Verifier | str | AccessKeyRecord) -> StoredIdentity:
        role, *groups = roles_of(user)
        return cls(role, groups=tuple(groups), user=user, secret=secret)

    @classmethod
    async def proved(
        cls, users: UserCache, user: UserRecord, secret: Verifier | str | AccessKeyRecord
    ) -> StoredIdentity:
        """Like `of`, with the groups that the user has now that its secret was checked."""
        now = await users.get(user.tenant, user.name)
        if now is not None and now.groups != user.groups:
            user = replace(user, groups=now.groups)
        return cls.of(user, secret)

    async def is_current(self, users: UserCache) -> bool:
        """Return whether the user still has this secret and these groups. Hashes nothing."""
        now = await users.get(self.user.tenant, self.user.name)
        if now is None or now.groups != self.user.groups:
            return False
        if isinstance(self.secret, AccessKeyRecord):  # its encryption may have changed
            return any(one.serial == self.secret.serial for one in now.access_keys)
        return now is self.user or any(
            self.secret in (one.imported_hash, *one.verifiers) for one in now.passwords
        )


def roles_of(user: UserRecord) -> list[str]:
    """Return the role of a stored user, followed by those of its groups."""
    names = (user.name, *user.groups)
    return [tenant_role(user.tenant, one) if user.tenant else one for one in names]
