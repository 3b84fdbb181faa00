"""Clients of several protocols that write to one topic, and each read all of it."""

import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from threading import Event, Thread

from tests.chaos.protocol_clients import ERRORS, Kafka, Mqtt
from tests.support.waiting import eventually_blocking

LIMIT_S = 240
PAUSE_S = 0.8
PROGRESS = 5
PAYLOAD_BYTES = 1_000


def until_no_problem(problem: Callable[[], object]) -> None:
    """Wait until `problem` returns something false."""
    eventually_blocking(
        lambda: problem() or False, False, what="no problem is left", timeout_s=LIMIT_S, pause_s=0.2
    )


class Threads:
    """Repeats steps in threads until the stack closes, and keeps their unexpected errors."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack, self._errors = stack, []

    def repeat(self, step: Callable[[], None], pause_s: float = 0) -> Callable[[], None]:
        """Return a function that stops the thread after its current step."""
        end = Event()

        def run() -> None:
            try:
                while not end.wait(pause_s):
                    step()
            except Exception as error:
                self._errors.append(error)

        def finish() -> None:
            end.set()
            until_no_problem(thread.is_alive)
            self.check()

        (thread := Thread(target=run, daemon=True)).start()
        self._stack.callback(thread.join, 10)
        self._stack.callback(end.set)
        return finish

    def check(self) -> None:
        if self._errors:
            raise self._errors[0]


class Received:
    """What one reader got from one writer, who numbers its messages from 0."""

    def __init__(self) -> None:
        self.below = 0
        """All lower numbers have arrived."""
        self.repeats = self.early = 0
        self._ahead: set[int] = set()

    def add(self, number: int) -> None:
        if number < self.below or number in self._ahead:
            self.repeats += 1
            return
        self.early += number > self.below
        self._ahead.add(number)
        while self.below in self._ahead:
            self._ahead.remove(self.below)
            self.below += 1


def payload_of(writer: str, number: int) -> bytes:
    return f"{writer} {number} ".encode().ljust(PAYLOAD_BYTES, b"%d" % (number % 10))


class Traffic:
    """Each family writes in one thread, and reads in another."""

    def __init__(self, families, stack: ExitStack) -> None:
        self.families = {type(one).__name__: one for one in families}
        writers = [name for name, one in self.families.items() if one.writes]
        self.written = dict.fromkeys(writers, 0)
        self.retries = Counter()
        self.longest_wait_s = dict.fromkeys(writers, 0.0)
        self.read = {reader: {x: Received() for x in writers} for reader in self.families}
        self._began_s: dict[str, float] = {}
        self._threads = threads = Threads(stack)
        self._finishes = [threads.repeat(lambda x=x: self._write(x), PAUSE_S) for x in writers]
        for name in self.families:
            threads.repeat(lambda name=name: self._read(name))

    def _write(self, name: str) -> None:
        began_s = self._began_s.setdefault(name, time.monotonic())
        try:
            self.families[name].write(payload_of(name, self.written[name]))
        except ERRORS:
            self.retries[name] += 1
            return
        self.written[name] += 1
        del self._began_s[name]
        self.longest_wait_s[name] = max(self.longest_wait_s[name], time.monotonic() - began_s)

    def _read(self, name: str) -> None:
        try:
            payloads = self.families[name].read()
        except ERRORS:
            time.sleep(0.02)
            return
        for payload in payloads:
            writer, number, _ = payload.decode().split()
            assert payload == payload_of(writer, int(number)), (name, payload)
            self.read[name][writer].add(int(number))

    def _wait_for(self, wanted: dict[str, int], readers) -> None:
        def missing() -> list:
            self._threads.check()
            return [
                f"{reader} lacks {found.below} of {writer}; written: {self.written[writer]}"
                for reader in readers
                for writer, found in self.read[reader].items()
                if found.below < wanted[writer]
            ]

        until_no_problem(missing)

    def wait_for_progress(self) -> None:
        """Wait until each protocol has read new messages of each protocol."""
        self._wait_for({name: n + PROGRESS for name, n in self.written.items()}, self.written)

    def finish(self) -> None:
        """Stop writing, and check that no message is lost, repeated or out of order."""
        for finish in self._finishes:
            finish()
        for one in self.families.values():
            one.catch_up()
        self._wait_for(self.written, self.families)
        if kafka := self.families.get(Kafka.__name__):
            self.check_stored(kafka.log.values())
        for reader, family in self.families.items():
            for writer, found in self.read[reader].items():
                assert not (family.reads_in_order and found.early), (reader, writer)
                if isinstance(family, Mqtt) and self.families[writer].stores_once:
                    assert not found.repeats, (reader, writer)

    def check_stored(self, payloads: Iterable[bytes]) -> None:
        """A message may be stored again only by a retry that the protocol cannot recognise."""
        stored = Counter(payloads)
        for writer, count in self.written.items():
            copies = [stored[payload_of(writer, number)] for number in range(count)]
            allowed = 0 if self.families[writer].stores_once else self.retries[writer]
            assert all(copies) and sum(copies) <= count + allowed, (writer, Counter(copies))

    def summary(self) -> str:
        repeats = {name: sum(x.repeats for x in one.values()) for name, one in self.read.items()}
        waits = {name: round(wait_s, 1) for name, wait_s in self.longest_wait_s.items()}
        return (
            f"written {self.written}; retried {dict(self.retries)}; received again {repeats};"
            f" longest wait for an acknowledgement in s {waits}"
        )
