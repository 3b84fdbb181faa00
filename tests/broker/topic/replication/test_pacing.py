"""How the links to one peer take turns, with a clock that only the test moves."""

from collections import Counter, deque

import pytest

from broker.topic.replication.pacing import LinkShare, PeerPacer

RATE_BYTES = 250_000
ROUND_TRIP_S = 0.1


class Peer:
    """The clock, and a link of limited rate on which every turn sends one frame."""

    def __init__(self) -> None:
        self.now_s = 1.0
        self.pacer = PeerPacer(self)
        self.shares: dict[str, LinkShare] = {}
        self.left: Counter[str] = Counter()
        self.delivered: Counter[str] = Counter()
        self.unconfirmed: set[str] = set()
        self._frames: Counter[str] = Counter()
        self._crossing = deque()
        self._free_s = 0.0

    def monotonic_s(self) -> float:
        return self.now_s

    def wall_ms(self) -> int:
        return int(self.now_s * 1000)

    def publish(self, name: str, size_bytes: int) -> None:
        if name not in self.shares:
            self.shares[name] = LinkShare(self.pacer, max_turn_bytes=1 << 20, wake=lambda: None)
        self.left[name] += size_bytes

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds * 100)):
            self.now_s += 0.01
            while self._crossing and self._crossing[0][0] <= self.now_s:
                _, name, frame, size_bytes = self._crossing.popleft()
                self.delivered[name] += size_bytes
                if name in self.shares and name not in self.unconfirmed:
                    self.shares[name].confirmed(frame)
            for name, share in self.shares.items():
                is_live = name == "live"
                while self.left[name] and (turn_bytes := share.turn_bytes(is_live=is_live)):
                    self._send(name, min(turn_bytes, self.left[name]))

    def _send(self, name: str, size_bytes: int) -> None:
        share = self.shares[name]
        self._frames[name] += 1
        self.left[name] -= size_bytes
        if name != "live":
            share.charge(size_bytes)
        share.sent(size_bytes, frame=self._frames[name], has_receipt=False)
        share.end_turn()
        self._free_s = max(self._free_s, self.now_s) + size_bytes / RATE_BYTES
        self._crossing.append((self._free_s + ROUND_TRIP_S, name, self._frames[name], size_bytes))


@pytest.fixture
def peer():
    """Twenty topics have been catching up for five seconds."""
    peer = Peer()
    for number in range(20):
        peer.publish(f"backlog-{number}", 1 << 30)
    peer.run(5)
    return peer


def test_backlogs_share_the_link_equally_and_its_rate_is_reported(peer):
    peer.run(30)

    assert peer.delivered.total() > 0.95 * 35 * RATE_BYTES
    assert min(peer.delivered.values()) > 0.9 * max(peer.delivered.values())
    assert peer.pacer.full_rate_bytes == pytest.approx(RATE_BYTES, rel=0.1)


def test_a_link_is_no_longer_reported_as_full_once_it_has_caught_up(peer):
    for share in peer.shares.values():
        share.close()
    peer.shares.clear()
    peer.run(4)

    assert peer.pacer.full_rate_bytes is None


def test_a_live_topic_that_needs_half_of_the_link_passes_the_backlogs(peer):
    for _ in range(100):
        peer.publish("live", RATE_BYTES // 20)
        peer.run(0.1)
    peer.run(1)

    assert peer.delivered["live"] == 5 * RATE_BYTES


def test_a_live_topic_need_not_wait_until_each_new_backlog_has_had_a_turn():
    peer = Peer()
    for number in range(1_000):
        peer.publish(f"backlog-{number}", 1 << 30)
    peer.run(1)
    peer.publish("live", 10)
    peer.run(1)

    assert peer.delivered["live"] == 10


def test_live_topics_that_fill_the_link_leave_a_part_to_the_backlogs(peer):
    before = peer.delivered.total()
    peer.publish("live", 1 << 30)
    peer.run(20)

    assert peer.delivered.total() - before - peer.delivered["live"] > 0.1 * 20 * RATE_BYTES


def test_a_topic_that_the_peer_cannot_store_does_not_hold_up_the_others(peer):
    peer.unconfirmed = {f"backlog-{number}" for number in range(3)}
    before = peer.delivered.copy()
    peer.run(30)

    gained = peer.delivered - before
    assert sum(gained[name] for name in peer.unconfirmed) < RATE_BYTES
    assert gained.total() > 0.9 * 30 * RATE_BYTES


def test_links_that_end_leave_their_room_to_new_ones(peer):
    for share in peer.shares.values():
        share.close()
    peer.shares.clear()
    peer.publish("new", RATE_BYTES)
    peer.run(3)

    assert peer.delivered["new"] == RATE_BYTES
