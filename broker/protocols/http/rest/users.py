"""Routes for the stored users of a tenant and of the cluster. Pulsar has no equivalent."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Final

from pydantic import Field

from broker.protocols.http.rest.models import ListOf, Model
from broker.protocols.http.rest.route import Call, Route
from tenants.users import user_info

Secret = Annotated[str, Field(strict=True, exclude=True, repr=False)]
"""`exclude` keeps the value out of the audit log."""


class NewUser(Model):
    """A new user, with either a password or a hash, of an export or of another system.

    With `overwrite`, an existing user gets the password and the groups.
    """

    password: Secret = ""
    password_hash: Secret = ""
    groups: ListOf[str] = Field(default_factory=list)
    overwrite: bool = False


class ExportedUser(Model):
    """What creates the same user in another cluster, except for its access keys."""

    groups: list[str]
    password_hash: str = Field(repr=False)


class NewPassword(Model):
    """A user's next password. With `keepPrevious`, the current one stays valid too."""

    password: Secret
    keep_previous: bool = False


class NewAccessKey(Model):
    """An existing access key with its secret key. Without both, the broker generates them."""

    access_key: str = ""
    secret_key: Secret = ""


class AccessKey(Model):
    """An access key with its secret key, which cannot be read again."""

    access_key: str
    secret_key: str = Field(repr=False)


class User(Model):
    """A stored user. Its tenant is empty if it belongs to the cluster."""

    tenant: str
    name: str
    groups: list[str]
    mechanisms: list[str]
    has_previous_password: bool
    access_keys: list[str]


def _user(call: Call) -> tuple[str, str]:
    return call.path.get("tenant", ""), call.path["user"]


async def _list(call: Call) -> list[str]:
    return await call.administration.users.list(call.path.get("tenant", ""))


async def _get(call: Call) -> User:
    return User(**asdict(user_info(await call.administration.users.get(*_user(call)))))


async def _create(call: Call) -> None:
    new = call.body
    await call.administration.users.create(
        *_user(call), new.password, new.groups, new.password_hash, overwrite=new.overwrite
    )


async def _export(call: Call) -> ExportedUser:
    found = await call.administration.users.export(*_user(call))
    return ExportedUser(groups=[*found.groups], password_hash=found.password_hash)


async def _delete(call: Call) -> None:
    await call.administration.users.delete(*_user(call))


async def _set_password(call: Call) -> None:
    await call.administration.users.set_password(
        *_user(call), call.body.password, keep_previous=call.body.keep_previous
    )


async def _end_rotation(call: Call) -> None:
    await call.administration.users.end_rotation(*_user(call))


async def _set_groups(call: Call) -> None:
    await call.administration.users.set_groups(*_user(call), call.body)


async def _create_access_key(call: Call) -> AccessKey:
    made = await call.administration.users.create_access_key(
        *_user(call), call.body.access_key, call.body.secret_key
    )
    return AccessKey(**asdict(made))


async def _delete_access_key(call: Call) -> None:
    await call.administration.users.delete_access_key(*_user(call), call.path["accessKey"])


async def _reencrypt(call: Call) -> int:
    return await call.administration.users.reencrypt_access_keys()


def _routes(users: str, owner: str) -> tuple[Route, ...]:
    user, whose = f"{users}/{{user}}", f"a user of {owner}"
    return (
        Route("GET", users, "users.list", f"List the users of {owner}", _list, response=list[str]),
        Route("GET", user, "users.list", f"Get {whose}", _get, response=User),
        Route("PUT", user, "users.set", f"Create {whose}", _create, body=NewUser),
        Route("DELETE", user, "users.set", f"Delete {whose}", _delete),
        Route(
            "GET",
            f"{user}/export",
            "users.export",
            f"Export {whose}",
            _export,
            response=ExportedUser,
            is_audited=True,
        ),
        Route(
            "PUT",
            f"{user}/password",
            "users.set",
            f"Set the password of {whose}",
            _set_password,
            body=NewPassword,
        ),
        Route(
            "DELETE",
            f"{user}/previousPassword",
            "users.set",
            f"End the password rotation of {whose}",
            _end_rotation,
        ),
        Route(
            "PUT",
            f"{user}/groups",
            "users.set",
            f"Replace the groups of {whose}",
            _set_groups,
            body=ListOf[str],
        ),
        Route(
            "POST",
            f"{user}/accessKeys",
            "users.set",
            f"Create an access key for {whose}",
            _create_access_key,
            body=NewAccessKey,
            response=AccessKey,
        ),
        Route(
            "DELETE",
            f"{user}/accessKeys/{{accessKey}}",
            "users.set",
            f"Delete an access key of {whose}",
            _delete_access_key,
        ),
    )


ROUTES: Final = (
    *_routes("/admin/v2/tenants/{tenant}/users", "a tenant"),
    *_routes("/admin/v2/users", "the cluster"),
    Route(
        "POST",
        "/admin/v2/accessKeys/reencrypt",
        "users.reencrypt",
        "Encrypt all secret keys with the current key, and count those that changed",
        _reencrypt,
        response=int,
    ),
)
