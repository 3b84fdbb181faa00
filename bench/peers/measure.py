"""Runs one workload on one system, and reads the processes' counters from /proc."""

import os
import sys
import time
from array import array
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.magnetar_rows import next_number, resident_mb
from bench.peers import bottleneck
from bench.peers.clients.java import JavaClients
from bench.peers.counters import Counter, Phase, State, open_counters, read_latencies_ns
from bench.peers.servers import System
from bench.peers.workloads import KEYS, Workload
from bench.percentiles import Figures
from bench.usage import processor_s
from server.local.commands import tree_environment
from server.local.processes import Child, ProcessFailed, start

WARM_UP_S: Final = 1.5
MAX_CATCH_UP_S: Final = 5
TOPICS_AT_ONCE: Final = 16
LIMIT_S: Final = 120.0


class Measured(NamedTuple):
    """The figures of a run, and its latencies by role."""

    figures: Figures
    latencies_ns: Mapping[str, array[int]]


class _Sample(NamedTuple):
    time_s: float
    messages: int
    server_cpu_s: float
    broker_cpu_s: float
    client_cpu_s: float
    written_bytes: int
    idle_s: float
    disk_busy_s: float
    server_threads_s: Mapping[str, float]
    client_threads_s: Mapping[str, float]


class _Run:
    """The clients of one workload."""

    def __init__(
        self, system: System, workload: Workload, path: Path, java: JavaClients | None
    ) -> None:
        self._system = system
        self._workload = workload
        self._path = path
        self._java = java
        self._clients: dict[str, Child] = {}
        self.counters = open_counters(path)

    def start(self, role: str, stack: ExitStack) -> None:
        system = self._system
        topic = self._path.name
        if system.client == "magnetar":
            command = [sys.executable, "-m", "bench.peers.clients.sdk", role, system.address]
            command += [topic, self._workload.name, str(self._path)]
            log = self._path.with_name(f"{topic}-{role}.log")
            child = start(role, command, log, {**tree_environment(), **system.environment})
            stack.callback(child.kill)
        else:
            assert self._java is not None
            self._java.start(role, system, topic, self._workload, self._path)
            child = self._java.child
        self._clients[role] = child
        self.wait_for(lambda: self._state_of(role) != State.STARTING)

    def finish(self, role: str) -> array[int]:
        """Wait until a role has ended, and return its latencies."""
        self.wait_for(lambda: self._state_of(role) == State.DONE)
        del self._clients[role]
        return read_latencies_ns(self._path, role)

    def set_phase(self, phase: Phase) -> None:
        self.counters[Counter.PHASE] = phase

    def wait_for(self, condition: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + LIMIT_S
        while True:
            for role, client in self._clients.items():
                has_exited = not client.alive and self._state_of(role) != State.DONE
                has_failed = has_exited or self._state_of(role) == State.FAILED
                if has_failed or time.monotonic() > deadline_s:
                    raise ProcessFailed(f"the {role} failed or hangs: {client.log_end()}")
            if condition():
                return
            time.sleep(0.005)

    def wait_until_on_schedule(self) -> None:
        """Wait while paced producers make up for the time in which their topics were loaded."""
        for _ in range(MAX_CATCH_UP_S):
            before = self.counters[Counter.CONFIRMED]
            time.sleep(1)
            if abs((self.counters[Counter.CONFIRMED] - before) / self._workload.rate - 1) < 0.1:
                return

    def _state_of(self, role: str) -> int:
        return self.counters[Counter[role.upper()]]

    def sample(self, counter: Counter) -> _Sample:
        clients = [*{client.pid for client in self._clients.values()}]
        return _Sample(
            time_s=time.monotonic(),
            messages=self.counters[counter],
            server_cpu_s=_cpu_s(self._system.pids),
            broker_cpu_s=_cpu_s(self._system.broker_pids),
            client_cpu_s=_cpu_s(clients),
            written_bytes=_written_bytes(self._system.pids),
            idle_s=bottleneck.idle_s(),
            disk_busy_s=bottleneck.disk_busy_s(self._path.parent),
            server_threads_s=bottleneck.threads_cpu_s(self._system.pids),
            client_threads_s=bottleneck.threads_cpu_s(clients),
        )


def measure(
    system: System, workload: Workload, folder: Path, seconds: float, java: JavaClients | None
) -> Measured:
    """Run the workload on new topics. With consumers, the rate is that of their deliveries.

    Raises ProcessFailed, also if a subscription does not get every confirmed message.
    """
    workload = workload.for_client(system.client)
    topic = f"bench-{next_number()}"
    run = _Run(system, workload, folder / topic, java)
    counters = run.counters
    is_consumed = workload.subscriptions and not workload.drained
    counted = Counter.CONSUMED if is_consumed else Counter.CONFIRMED
    with ExitStack() as stack:
        stack.enter_context(_topics(system, workload.topic_names(topic), workload.partitions))
        bottleneck.wait_until_idle()
        stack.callback(run.set_phase, Phase.ENDED)
        if is_consumed:
            run.start("consumer", stack)
        run.start("producer", stack)
        # A system may still be creating partitions, so each of them must confirm messages first.
        ready = 2 * KEYS if workload.partitions > 1 else workload.window
        if workload.rate:
            ready = 2 * workload.topics * workload.partitions
        run.wait_for(lambda: counters[counted] >= ready)
        if workload.rate:
            run.wait_until_on_schedule()
        time.sleep(WARM_UP_S)
        first = run.sample(counted)
        run.set_phase(Phase.MEASURING)
        time.sleep(seconds)
        last = run.sample(counted)
        run.set_phase(Phase.STOPPING)
        latencies_ns = {"producer": run.finish("producer")}
        if workload.drained:
            run.start("consumer", stack)
            run.wait_for(lambda: counters[Counter.CONSUMED] > 0)
            first = run.sample(Counter.CONSUMED)
        deliveries = counters[Counter.CONFIRMED] * workload.subscriptions
        run.wait_for(lambda: counters[Counter.CONSUMED] >= deliveries)
        if workload.drained:
            last = run.sample(Counter.CONSUMED)
        memory_mb = round(sum(map(resident_mb, system.pids)))
        run.set_phase(Phase.ENDED)
        if workload.subscriptions:
            latencies_ns["consumer"] = run.finish("consumer")
    os.sync()  # so that the next system does not pay for this one's unsynced writes
    figures = {**_figures(first, last), "server_memory_mb": memory_mb}
    if latencies_ns["producer"]:
        figures["confirmation_p50_ms"] = round(median(latencies_ns["producer"]) / 1e6, 2)
    return Measured(figures, latencies_ns)


@contextmanager
def _topics(system: System, names: Sequence[str], partitions: int) -> Iterator[None]:
    """Create the topics and delete them afterwards, several at a time."""
    stacks = [ExitStack() for _ in names]

    def create(stack: ExitStack, name: str) -> None:
        stack.enter_context(system.topic(name, partitions))

    def for_each(work: Callable[..., None], *arguments: Sequence[object]) -> None:
        with ThreadPoolExecutor(TOPICS_AT_ONCE) as threads:
            [*(threads.map if len(names) > 1 else map)(work, *arguments)]

    try:
        for_each(create, stacks, names)
        yield
    finally:
        for_each(ExitStack.close, stacks)


def _figures(first: _Sample, last: _Sample) -> Figures:
    messages = last.messages - first.messages
    time_s = last.time_s - first.time_s
    if not messages:
        raise ProcessFailed("no message was confirmed or consumed during the measurement")

    def us_per_message(used_s: float) -> float:
        return round(used_s / messages * 1e6, 1)

    def busiest(before_s: Mapping[str, float], after_s: Mapping[str, float]) -> float:
        used_s = (cpu_s - before_s.get(thread, 0) for thread, cpu_s in after_s.items())
        return round(max(used_s, default=0) / time_s, 2)

    figures = {
        "messages_per_s": round(messages / time_s),
        "server_cpu_us": us_per_message(last.server_cpu_s - first.server_cpu_s),
        "client_cpu_us": us_per_message(last.client_cpu_s - first.client_cpu_s),
        "written_bytes": round((last.written_bytes - first.written_bytes) / messages),
        "cores_busy": round(1 - (last.idle_s - first.idle_s) / time_s, 2),
        "disk_busy": round((last.disk_busy_s - first.disk_busy_s) / time_s, 2),
        "server_thread_busy": busiest(first.server_threads_s, last.server_threads_s),
        "client_thread_busy": busiest(first.client_threads_s, last.client_threads_s),
    }
    if last.broker_cpu_s:
        figures["broker_cpu_us"] = us_per_message(last.broker_cpu_s - first.broker_cpu_s)
    return figures


def _cpu_s(pids: Sequence[int]) -> float:
    return sum(map(processor_s, pids))


def _written_bytes(pids: Sequence[int]) -> int:
    """Return the bytes that the processes have written to files, whether synced or not."""
    lines = (line for pid in pids for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))
