"""What the MQTT clients have done and seen, and the checks of it."""

from collections import defaultdict
from collections.abc import Iterator
from enum import Enum, auto

WILLS = "wills"
RECONNECT_TIMEOUT_S = 15.0
"""It outlasts the faults, so that a connection at a surviving broker has no reason to end."""
ALONE = ("s0", "s1")
"""The subscribers with a subscription of their own."""
EXACT, MIXED = "exact", "mixed"
"""Shared subscriptions. `mixed` has QoS 1, and a member whose session ends with its connection."""


class Fate(Enum):
    """What must become of a connection's will."""

    UNKNOWN = auto()
    PUBLISHED = auto()
    DISCARDED = auto()
    RETURNED = auto()
    """Its client is still connected, or has returned in time."""


class MqttHistory:
    """A topic has one publisher and one QoS, which is its last level. Payloads count up."""

    def __init__(self) -> None:
        self.acknowledged: dict[str, list[int]] = defaultdict(list)
        self.retained: dict[str, int] = {}
        """The last acknowledged retained message of each topic."""
        self.wills: list[Fate] = []
        self.lost_sockets: set[object] = set()
        """The connections that a broker has seen end without a goodbye."""
        self.will_sockets: dict[int, object] = {}
        """For a will that is to be discarded unless its connection is lost, that connection."""
        self.violations: list[str] = []
        self._received: dict[tuple[str, str], dict[int, None]] = defaultdict(dict)

    @property
    def confirmed(self) -> int:
        return sum(map(len, self.acknowledged.values()))

    def delivered(self, receiver: str, topic: str, number: int) -> None:
        received = self._received[receiver, topic]
        if number in received:
            if topic == WILLS:
                self.violations.append(f"T5 {receiver} got will {number} twice")
            elif topic.endswith("/0"):
                self.violations.append(f"T6 {receiver} got {number} of {topic} twice")
            elif topic.endswith("/2") and receiver != MIXED:
                self.violations.append(f"T2 {receiver} got {number} of {topic} twice")
        elif (
            receiver in ALONE
            and topic != WILLS
            and not topic.endswith("/0")
            and number != len(received)
        ):
            self.violations.append(f"T1 {receiver} got {number} of {topic}, not {len(received)}")
        received[number] = None

    def has_received(self, receiver: str, topic: str, number: int) -> bool:
        return number in self._received[receiver, topic]

    def missing(self) -> Iterator[str]:
        for receiver in (*ALONE, EXACT, MIXED):
            for topic, numbers in self.acknowledged.items():
                for number in numbers:
                    if number not in self._received[receiver, topic]:
                        yield f"T4 {number} of {topic} has not reached {receiver}"
        for receiver in ALONE:
            for number, fate in enumerate(self.wills):
                if fate is Fate.PUBLISHED and number not in self._received[receiver, WILLS]:
                    yield f"T5 will {number} has not reached {receiver}"

    def check_wills(self) -> None:
        for number in self._received[ALONE[0], WILLS]:
            if self.wills[number] is Fate.DISCARDED:
                self.violations.append(f"T5 will {number} was published after a goodbye")
            elif self.wills[number] is Fate.RETURNED and (
                self.will_sockets[number] not in self.lost_sockets
            ):
                self.violations.append(f"T7 will {number} was published for a client that stayed")
