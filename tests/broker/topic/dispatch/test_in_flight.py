"""Messages in flight are tracked in runs as if each was tracked alone."""

from array import array
from dataclasses import dataclass
from itertools import accumulate
from random import Random

import pytest

from broker.api.requests import EntryIds, MessagePosition
from broker.topic.dispatch.in_flight import Attempt, InFlight

ENTRIES = 40


@dataclass(eq=False)
class Consumer:
    unacknowledged: int = 0
    parked = False


class Model:
    """Applies each step to an `InFlight`, and to a dictionary of single messages."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.counts = random.choices(random.choice([[1], [1, 1, 2, 5]]), k=ENTRIES)
        self.ordinals = [*accumulate(self.counts, initial=100)]
        self.consumers = [Consumer() for _ in range(3)]
        self.tracked = InFlight(lambda _consumer: None)
        self.sent: dict[tuple[int, int], tuple[Consumer, Attempt]] = {}

    def pick(self) -> tuple[int, int, Consumer]:
        entry = self.random.randrange(ENTRIES)
        return (
            entry,
            self.random.getrandbits(self.counts[entry]),
            self.random.choice(self.consumers),
        )

    def messages(self, entry, mask, consumer=None):
        found = [(entry, at) for at in range(self.counts[entry]) if mask >> at & 1]
        return [one for one in found if one in self.sent and consumer in (None, self.sent[one][0])]

    def send(self):
        start, _, _ = self.pick()
        end = start + 1
        if self.tracked.ends_before(7, start):
            end = min(start + self.random.randint(1, 9), ENTRIES)
        attempt = Attempt(*self.random.choice([(0, "", 1), (0, "", 2), (2, "broken", 1)]))
        masks = {}
        for entry in range(start, end):
            for at in range(self.counts[entry]):
                if (entry, at) not in self.sent and self.random.random() < 0.8:
                    consumer = self.random.choice(self.consumers)
                    self.sent[entry, at] = consumer, attempt
                    bit = self.ordinals[entry] + at - self.ordinals[start]
                    masks[consumer] = masks.get(consumer, 0) | 1 << bit
        if masks:
            ordinals = array("q", self.ordinals[start : end + 1])
            self.tracked.add((7, start), ordinals, None, masks, attempt)

    def acknowledge(self):
        picked = [self.pick()[:2] for _ in range(4)]
        positions = [MessagePosition(7, entry, batch_mask=mask) for entry, mask in picked]
        if self.random.random() < 0.5:
            picked = [(entry, 0) for entry, _ in picked]
            positions = EntryIds(7, [entry for entry, _ in picked])
        for run, mask in self.tracked.select(positions)[0]:
            self.tracked.remove(run, mask)
        for entry, mask in picked:
            for message in self.messages(entry, mask or -1):
                del self.sent[message]

    def acknowledge_below(self):
        floor = self.random.randint(100, self.ordinals[ENTRIES // 2])
        for run, mask in self.tracked.select_below(floor):
            self.tracked.remove(run, mask)
        self.sent = {k: v for k, v in self.sent.items() if self.ordinals[k[0]] + k[1] >= floor}

    def take(self):
        entry, mask, consumer = self.pick()
        expected = {x[1]: self.sent.pop(x)[1][:2] for x in self.messages(entry, mask, consumer)}
        taken = self.tracked.take((7, entry), consumer, mask)
        found = {at: (n, why) for bits, n, why in taken for at in range(5) if bits >> at & 1}
        assert found == expected

    def transfer(self):
        entry, mask, _ = self.pick()
        old, new = self.random.sample(self.consumers, 2)
        self.tracked.transfer((7, entry), mask, old, new)
        for message in self.messages(entry, mask, old):
            self.sent[message] = new, self.sent[message][1]

    def forget_oldest(self):
        if self.sent:
            self.tracked.forget_oldest()
            for message in self.messages(min(self.sent)[0], -1):
                del self.sent[message]

    def check(self):
        tracked = self.tracked
        entries = sorted({entry for entry, _ in self.sent})
        assert (tracked.messages, tracked.entries) == (len(self.sent), len(entries))
        masks = {self.ordinals[x]: sum(1 << at for _, at in self.messages(x, -1)) for x in entries}
        assert dict(tracked.masks()) == masks
        for consumer in self.consumers:
            own = [message for message, (one, _) in self.sent.items() if one is consumer]
            assert consumer.unacknowledged == len(own)
            assert tracked.entries_of(consumer) == sorted({(7, entry) for entry, _ in own})
        for (entry, at), (consumer, attempt) in self.sent.items():
            assert tracked.consumers_of((7, entry), 1 << at) == [consumer]
            assert tracked.abort_epoch_of((7, entry), 1 << at) == attempt.abort_epoch
        assert all(run.mask for run in tracked.runs())


@pytest.mark.parametrize("seed", range(12))
def test_random_steps_agree_with_a_dictionary_of_messages(seed, monkeypatch):
    monkeypatch.setattr("broker.topic.dispatch.in_flight.MAX_ENTRIES", 12)
    model = Model(Random(seed))
    rare = [model.acknowledge, model.acknowledge_below, model.transfer, model.forget_oldest]
    for _ in range(200):
        model.random.choice([*rare, *[model.send, model.take] * 3])()
        model.check()
