"""The reason for which a group refuses a request."""

from broker.features.groups.api import GroupError, Problem


def refusal(call, *arguments, **options) -> Problem | None:
    try:
        call(*arguments, **options)
    except GroupError as error:
        return error.problem
    return None
