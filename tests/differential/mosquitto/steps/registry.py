"""Lists the actions, and has what their choices share."""

from typing import Any

from tests.differential import actions
from tests.differential.mosquitto.packets import BRIDGE, V5
from tests.differential.mosquitto.peer import LONG_S
from tests.differential.mosquitto.session import SHORT_S

CLIENTS = ("a", "b", "c")
TOPICS = ("x/1", "x/1", "x/2", "x", "y/1", "y/1/z", "/", "y//é", "$own/1")
SEPARATE_FILTERS = (
    ("x/#", "y/#", "/+", "$own/#"),
    ("+/1", "x/2", "+", "y/+/+", "$own/+"),
    ("x/1", "x/2", "x", "y/1/#", "/"),
    ("#", "$own/1"),
    ("+/+", "+/+/+", "x"),
)
"""No topic matches two filters of one row."""


class Chance(actions.Chance):
    """The choices of one seed. Few seeds have the traits that end with an accepted difference."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.has_timers = False
        """Whether times may be short. The step that starts one then waits until it has passed."""
        self.has_overlaps = self.rarely()
        self.has_windows = self.rarely(0.35)
        """Whether clients set a small Receive Maximum."""
        self.will_share = self.choice((0, 0.3, 0.8))
        self.levels = {one: self.level() for one in CLIENTS}
        self.filters = {one: self.choice(SEPARATE_FILTERS) for one in CLIENTS}
        self.flags: dict[tuple[str, str], int] = {}
        """The usual options of each client's filters."""
        self.has_any_wills = self.rarely()
        """Whether a will may be taken over, or have a delay beyond the end of its session."""
        self.will_delays: dict[str, int] = {}
        """The clients whose last connection had a will, each with its delay."""
        self.online: set[str] = set()
        """The clients that are probably connected."""
        self.holding: set[str] = set()
        self._messages = 0

    def level(self) -> int:
        return self.choices((V5, 4, 3, 4 | BRIDGE), (12, 6, 1, 1))[0]

    def client(self) -> str:
        return self.choice(sorted(self.online) or CLIENTS)

    def topic(self) -> str:
        return self.choice(TOPICS)

    def filter(self, client: str) -> str:
        return self.choice(
            self.choice(SEPARATE_FILTERS) if self.has_overlaps else self.filters[client]
        )

    def qos(self) -> int:
        return self.choices((0, 1, 2), (0.1 if self.has_windows else 2, 3, 3))[0]

    def time_s(self) -> int:
        return self.choice((SHORT_S, LONG_S)) if self.has_timers else LONG_S

    def payloads(self, count: int) -> list[str]:
        self._messages += count
        return [f"m{number:03}" for number in range(self._messages - count, self._messages)]

    def some_of(self, share: float, **values: Any) -> dict[str, Any]:
        return {name: one for name, one in values.items() if self.rarely(share)}

    def message_properties(self) -> dict[str, Any]:
        return self.some_of(
            self.choice((0, 0, 0.5)),
            payload_format=self.choice((0, 1)),
            message_expiry=LONG_S,
            content_type=self.choice(("text/plain", "")),
            response_topic="replies/1",
            correlation_data=self.choice(("7", "")),
            user=self.choice((["k=v"], ["z=1", "a=2"], ["k=1", "j=", "k=2"], ["=é"])),
        )


ACTIONS = actions.Actions()
action = ACTIONS.add
