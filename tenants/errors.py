"""Errors of tenants and their policies."""

from magnetar.errors import InvalidArgument, TopicNotFound


class PolicyError(InvalidArgument):
    """A policy is unknown, out of range, or not allowed at this level (cluster, namespace or
    topic).

    `setting` is the policy's name.
    """

    def __init__(self, setting: str, problem: str) -> None:
        super().__init__(f"policy {setting}: {problem}")
        self.setting = setting
        self.problem = problem


class NamespaceNotFound(TopicNotFound):
    """The topic's namespace does not exist; create it, or correct the topic's name."""

    def __init__(self, tenant: str, namespace: str) -> None:
        super().__init__(f"namespace {tenant}/{namespace} does not exist; create it first")
