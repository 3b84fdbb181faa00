"""Lists the actions, and has what their choices share."""

from tests.differential import actions
from tests.sim.kafka.wire import API_OF

TOPICS, GROUPS = ("t0", "t1"), ("g0", "g1")


class Chance(actions.Chance):
    """Chooses topics, partitions, groups and versions."""

    def topic(self) -> str:
        return self.choices((*TOPICS, "missing"), (12, 4, 1))[0]

    def partition(self) -> int:
        return self.choices((0, 1, 7), (14, 4, 1))[0]

    def group(self) -> str:
        return self.choices(GROUPS, (5, 1))[0]

    def version(self, request: type, lowest: int = 0) -> int:
        """Return the newest version half of the time, and otherwise any from `lowest` on."""
        api = API_OF[request]
        versions = range(max(api.min_version, lowest), api.max_version + 1)
        return versions[-1] if self.rarely(0.5) else self.choice(versions)


ACTIONS = actions.Actions()
action, step_of = ACTIONS.add, ACTIONS.step_of
