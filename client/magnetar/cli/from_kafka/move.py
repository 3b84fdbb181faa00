"""What each command checks and changes. Nothing is written to Kafka."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from magnetar.cli.from_kafka.cluster import Bounds, Cluster, Commit, Partition, Topic
from magnetar.cli.from_kafka.comparison import Compared, Log, Result, compare, translate
from magnetar.cli.from_kafka.configs import DURING_COPY, MAX_BATCH_BYTES, after_move, differences
from magnetar.cli.operating.progress import Progress
from magnetar.errors import InvalidArgument, MagnetarError

POLL_S: Final = 1.0
QUIET_S: Final = 3.0
"""How long both clusters must have been unchanged before `finish` sets anything."""
CONFIG_ATTEMPTS: Final = 30
DEFAULT_REQUEST_BYTES: Final = 1_000_000
"""About the default of `max.request.size` in MirrorMaker's producer."""
COPY_AGAIN: Final = "delete the copies and MirrorMaker's own topics, and begin again"

Groups = dict[str, dict[Partition, Commit]]
Offsets = dict[Partition, Bounds]


class Unsafe(Exception):
    """The move cannot go on. The arguments are the reasons."""


def _require_none(*problems: str) -> None:
    if problems:
        raise Unsafe(*problems)


class Move:
    """The move of some topics, and of the groups that consume them."""

    def __init__(
        self,
        source: Cluster,
        target: Cluster,
        topics: Sequence[str],
        *,
        overrides: Mapping[str, str],
        groups: Sequence[str],
        state: dict[str, Compared],
        allow_duplicates: bool,
        report: Callable[[str], None],
    ) -> None:
        self._source = source
        self._target = target
        self._named_groups = groups
        self._state = state
        self._allow_duplicates = allow_duplicates
        self._report = report
        self._originals: dict[str, Topic] = {}
        self._copies: dict[str, Topic] = {}
        self._wanted: dict[str, dict[str, str]] = {}
        self._partitions: dict[str, list[Partition]] = {}
        for name in topics:
            if (original := source.topic(name)) is None:
                raise InvalidArgument(f"Kafka has no topic {name}; check the name and --kafka")
            if copy := target.topic(name):
                if (source.id, original.id) == (target.id, copy.id):
                    raise InvalidArgument("--kafka and --magnetar name the same cluster")
                self._copies[name] = copy
            self._originals[name] = original
            self._wanted[name] = after_move(original.configs, overrides)
            self._partitions[name] = [Partition(name, at) for at in range(original.partitions)]
        self._all = [partition for topic in self._partitions.values() for partition in topic]

    def prepare(self) -> None:
        """Create the topics with the configs for the copy."""
        _require_none(*self._topic_problems(must_exist=False))
        _require_none(
            *(
                f"{name} has records in Magnetar already; leave it out, or delete it there"
                for name, copy in self._copies.items()
                if differences(copy.configs, DURING_COPY)
                and any(at.end for at in self._target.bounds(self._partitions[name]).values())
            )
        )
        for name, original in self._originals.items():
            if name in self._copies:
                self._target.configure(name, DURING_COPY)
            else:
                self._target.create(name, original.partitions, DURING_COPY)
            self._await_configs(name, DURING_COPY)
            self._report_configs(name)

    def check(self, wait_s: float) -> None:
        """Wait for the records that Kafka has now, until none has arrived for `wait_s`."""
        _require_none(*self._topic_problems(must_exist=True))
        _require_none(*self._unprepared())
        groups = self._groups()
        goal = self._source.bounds(self._all)
        results = self._await_copy(goal, wait_s)
        old = self._source.bounds(self._all)
        for partition, result in results.items():
            # A record beyond the goal may have replaced the compared one in Kafka.
            if result.stale_keys and old[partition].stable > goal[partition].stable:
                self._report(f"note: the next check compares the changed keys of {partition}")
                results[partition] = result._replace(stale_keys=0)
        for name in self._originals:
            self._report_configs(name)
        for text in self._open_transactions(goal):
            self._report(f"note: {text}")
        for group in groups:
            if self._source.members(group):
                self._report(f"note: the group {group} has members in Kafka; stop them to finish")
        _require_none(
            *self._record_problems(results),
            *self._members(self._target, groups),
            *self._group_problems(groups, old),
        )

    def finish(self) -> None:
        """Set the offsets and the configs, if the copy is complete and nothing runs any more."""
        _require_none(*self._topic_problems(must_exist=True))
        groups = self._groups()
        new = self._target.bounds(self._all)
        old = self._source.bounds(self._all)
        quiet_at_s = time.monotonic() + QUIET_S
        _require_none(*self._open_transactions(old), *self._activity(groups, old, new))
        results = self._await_copy(old, wait_s=0)
        _require_none(*self._record_problems(results), *self._group_problems(groups, old))
        translated = {
            group: self._translated(commits, old, new) for group, commits in groups.items()
        }
        time.sleep(max(quiet_at_s - time.monotonic(), 0))
        _require_none(*self._activity(groups, old, new))
        for group, commits in translated.items():
            self._target.commit(group, commits)
            lag = sum(new[partition].end - commit.offset for partition, commit in commits.items())
            self._report(f"group {group}: set its offsets in Magnetar, with a lag of {lag:,}")
        for name, wanted in self._wanted.items():
            self._target.configure(name, wanted)
            self._await_configs(name, wanted)
            self._report(f"topic {name}: set {len(wanted)} configs")
        _require_none(*self._activity(groups, old, new))

    def _topic_problems(self, *, must_exist: bool) -> Iterator[str]:
        for name, original in self._originals.items():
            copy = self._copies.get(name)
            if copy and copy.partitions != original.partitions:
                yield (
                    f"the number of partitions of {name} is {original.partitions} in Kafka and"
                    f" {copy.partitions} in Magnetar; add the missing ones, or {COPY_AGAIN}"
                )
            try:
                if copy:
                    self._target.configure(name, self._wanted[name], dry_run=True)
                elif must_exist:
                    yield f"Magnetar has no topic {name}; run `magnetar from-kafka prepare`"
                else:
                    self._target.create(name, original.partitions, self._wanted[name], dry_run=True)
            except MagnetarError as error:
                yield f"{error} (--topic-config replaces the value of a config)"

    def _unprepared(self) -> Iterator[str]:
        for name, copy in self._copies.items():
            found = differences(copy.configs, DURING_COPY)
            if found and differences(copy.configs, self._wanted[name]):
                yield (
                    f"the copy of {name} can refuse, change or delete records: {', '.join(found)};"
                    " set these in Magnetar, and sync.topic.configs.enabled=false in MirrorMaker"
                )

    def _await_configs(self, name: str, wanted: Mapping[str, str]) -> None:
        """Read the configs back. Another broker may learn of a change a little later."""
        for _ in range(CONFIG_ATTEMPTS):
            copy = self._target.topic(name)
            found = differences(copy.configs if copy else {}, wanted)
            if copy and not found:
                self._copies[name] = copy
                return
            time.sleep(POLL_S)
        raise Unsafe(f"in the copy of {name}, {', '.join(found)}; check its policies")

    def _report_configs(self, name: str) -> None:
        wanted = self._wanted[name]
        for text in differences(self._copies[name].configs, wanted):
            self._report(f"topic {name}: until the move is finished, {text}")
        for key, config in self._originals[name].configs.items():
            if (config.is_own or key in wanted) and wanted.get(key) != config.value:
                self._report(f"note: {name} does not keep {key}={config.value}")

    def _compared(self, partition: Partition, new: Offsets) -> Compared:
        """Return the saved progress, unless a topic is a new one or the copy has been trimmed."""
        ids = f"{self._originals[partition.topic].id} {self._copies[partition.topic].id}"
        return self._state.setdefault(f"{partition} {ids} {new[partition].start}", Compared())

    def _await_copy(self, goal: Offsets, wait_s: float) -> dict[Partition, Result]:
        results: dict[Partition, Result] = {}
        waiting = self._all
        deadline_s = 0.0
        with Progress() as progress:
            while True:
                # In this order, the copy has nothing beyond the end in Kafka.
                new = self._target.bounds(waiting)
                old = self._source.bounds(waiting)
                for partition in waiting:
                    progress.show(f"comparing {partition}")
                    end = goal[partition].stable
                    cleanup = self._originals[partition.topic].configs["cleanup.policy"].value
                    result = compare(
                        _log(self._source, partition, old)._replace(end=end),
                        _log(self._target, partition, new),
                        self._compared(partition, new),
                        compacts="compact" in cleanup,
                        is_whole=old[partition].stable == end,
                    )
                    if partition not in results or result.records > results[partition].records:
                        deadline_s = time.monotonic() + wait_s
                    results[partition] = result
                waiting = [partition for partition in waiting if results[partition].missing]
                if not waiting or time.monotonic() >= deadline_s:
                    return results
                time.sleep(POLL_S)

    def _record_problems(self, results: Mapping[Partition, Result]) -> Iterator[str]:
        for name, partitions in self._partitions.items():
            records = sum(results[partition].records for partition in partitions)
            self._report(f"topic {name}: equal records: {records:,}")
        for partition, result in results.items():
            if missing := result.missing:
                reason = _why_missing(missing.size_bytes, result)
                yield f"the copy of {partition} lacks Kafka's offset {missing.offset}: {reason}"
            surplus = f"the copy of {partition} has too many records, by {result.surplus:,}"
            if result.surplus and self._allow_duplicates:
                self._report(f"note: {surplus}")
            elif result.surplus:
                yield (
                    f"{surplus}: MirrorMaker was killed or lacks a setting of the manual,"
                    " or another producer writes there; accept them with"
                    f" --allow-duplicates, or {COPY_AGAIN}"
                )
            if result.stale_keys:
                yield (
                    f"for {result.stale_keys:,} of the keys in {partition}, the copy's latest"
                    f" record is not Kafka's; {COPY_AGAIN}"
                )
            if 0 <= (limit := self._retention(partition, "bytes")) < result.size_bytes:
                yield (
                    f"retention.bytes={limit} could delete records of {partition} that Kafka has,"
                    f" because the copy has up to {result.size_bytes:,} bytes; add --topic-config"
                    " retention.bytes=-1, and lower it after the move"
                )

    def _retention(self, partition: Partition, unit: str) -> int:
        wanted = self._wanted[partition.topic]
        return int(wanted[f"retention.{unit}"]) if "delete" in wanted["cleanup.policy"] else -1

    def _groups(self) -> Groups:
        """Return the commits of each group that uses the topics in Kafka."""
        groups = {}
        for group in self._named_groups or self._source.groups():
            commits = {
                partition: commit
                for partition, commit in self._source.commits(group).items()
                if partition.topic in self._originals
            }
            if (
                commits
                or self._named_groups
                or any(topics & self._originals.keys() for topics in self._source.members(group))
            ):
                groups[group] = commits
        return groups

    def _completed(
        self, commits: Mapping[Partition, Commit], old: Offsets
    ) -> Iterator[tuple[Partition, Commit]]:
        """Give each partition of a group's topics an offset, so that `latest` skips nothing."""
        for name in sorted({partition.topic for partition in commits}):
            for partition in self._partitions[name]:
                yield partition, commits.get(partition, Commit(old[partition].start))

    def _group_problems(self, groups: Groups, old: Offsets) -> Iterator[str]:
        for group, commits in groups.items():
            if not commits and self._named_groups:
                yield f"the group {group} has no offsets for these topics in Kafka; check --group"
            elif not commits:
                self._report(f"note: the group {group} has no offsets that could be moved")
            lag = 0
            for partition, commit in self._completed(commits, old):
                subject = f"in {partition}, the group {group}"
                if commit.offset > old[partition].end:
                    yield f"{subject} is at {commit.offset}, beyond the end; reset it in Kafka"
                unread = next(_log(self._source, partition, old).since(commit.offset), None)
                if unread is None:
                    continue
                lag += old[partition].end - unread.offset
                if partition not in commits:
                    self._report(f"note: {subject} has no offset, and starts at the first record")
                age_ms = time.time() * 1000 - unread.timestamp_ms
                if 0 <= (limit := self._retention(partition, "ms")) < age_ms:
                    yield (
                        f"{subject} has unread records that retention.ms={limit} could delete at"
                        " once; let it consume them, or add --topic-config retention.ms=-1"
                    )
            self._report(f"group {group}: its lag in Kafka is {lag:,}")

    def _translated(
        self, commits: Mapping[Partition, Commit], old: Offsets, new: Offsets
    ) -> dict[Partition, Commit]:
        translated = {}
        for partition, commit in self._completed(commits, old):
            source = _log(self._source, partition, old)
            target = _log(self._target, partition, new)
            offset = translate(source, target, self._compared(partition, new), commit.offset)
            translated[partition] = commit._replace(offset=offset)
        return translated

    def _open_transactions(self, old: Offsets) -> Iterator[str]:
        for partition, bounds in old.items():
            if bounds.stable < bounds.end:
                yield (
                    f"an open transaction holds back {partition} from Kafka's offset"
                    f" {bounds.stable} on; end it, or wait for its timeout"
                )

    def _members(self, cluster: Cluster, groups: Groups) -> Iterator[str]:
        for group in groups:
            if cluster.members(group):
                yield f"the group {group} has members in {cluster.name}; stop its consumers"

    def _activity(self, groups: Groups, old: Offsets, new: Offsets) -> Iterator[str]:
        for cluster, before in ((self._source, old), (self._target, new)):
            yield from self._members(cluster, groups)
            for partition, bounds in cluster.bounds(self._all).items():
                if bounds.end != before[partition].stable:
                    yield f"{partition} is still written in {cluster.name}; stop its producers"
        for group, commits in self._groups().items():
            if commits != groups.get(group):
                yield f"the group {group} still commits in Kafka; stop its consumers"


def _log(cluster: Cluster, partition: Partition, offsets: Offsets) -> Log:
    bounds = offsets[partition]
    return Log(bounds.start, bounds.stable, read=partial(cluster.read, partition))


def _why_missing(size_bytes: int, result: Result) -> str:
    if size_bytes > MAX_BATCH_BYTES:
        return (
            f"it has {size_bytes:,} bytes before compression, and the limit is"
            f" {MAX_BATCH_BYTES:,}; consume it, and delete the records up to it in Kafka"
        )
    if result.unmatched:
        reason = f"the copy has other records in its place; {COPY_AGAIN}"
    else:
        reason = (
            "the copy ends before it; check that MirrorMaker runs and that its `topics` has this"
            " topic, and look for ERROR in its log"
        )
    if size_bytes > DEFAULT_REQUEST_BYTES:
        reason += (
            f". The record has {size_bytes:,} bytes before compression, so MirrorMaker needs"
            f" producer.max.request.size={MAX_BATCH_BYTES} for Magnetar"
        )
    return reason
