"""Names of subscriptions, including the members of broadcast groups.

In a broadcast group, every consumer (a *member*) receives all messages, so each member has a
subscription of its own. Its name is the group name and the member name, joined by a control
character. Clients may not use control characters, so these names cannot clash with others.
"""

from magnetar.errors import InvalidArgument

MAX_NAME_BYTES = 1_024
SEPARATOR = "\x1f"


def check_name(what: str, name: str) -> str:
    """Return `name` if it is valid.

    Raises InvalidArgument if it is too long or has control characters. `what` describes the name in
    the error.
    """
    if len(name.encode()) > MAX_NAME_BYTES:
        raise InvalidArgument(f"{what} must have at most {MAX_NAME_BYTES} bytes")
    if any(character < " " for character in name):
        raise InvalidArgument(f"{what} must not contain control characters: {name!r}")
    return name


def member_name(group: str, member: str) -> str:
    """Return the internal subscription name of a broadcast group's member.

    Raises InvalidArgument.
    """
    if not member:
        raise InvalidArgument(
            "a broadcast consumer needs a consumer name; the broker stores the consumer's"
            " position under that name"
        )
    return (
        check_name("a subscription name", group) + SEPARATOR + check_name("a consumer name", member)
    )


def group_of(name: str) -> str:
    """Return the subscription name that clients use.

    For a member of a broadcast group, this is the group's name.
    """
    return name.partition(SEPARATOR)[0]


def member_of(name: str) -> str:
    """Return a broadcast member's own name, or "" for other subscriptions."""
    return name.partition(SEPARATOR)[2]
