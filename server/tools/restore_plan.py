"""Adapts a backup's metadata to the cluster that it is restored into, without I/O."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, Final

from ledger.quorum import Quorums
from magnetar.errors import InvalidArgument, NotEnoughBookies, ResourceExists
from magnetar.topic import TopicName
from metadata import paths
from metadata.peers import PeersRecord, decode_peers, encode_peers
from metadata.tenants import (
    PoliciesRecord,
    decode_namespace,
    decode_policies,
    encode_namespace,
    encode_policies,
)
from metadata.users import decode_user
from tenants.kafka_replicas import effective_ack_quorum
from tenants.policies import EXPIRY_SUSPENDED, Level, TopicPolicies, checked_from_store

_QUORUMS: Final = ("ack_quorum", "write_quorum", "ensemble_size")
"""In ascending order of their values."""
_REPLICATION: Final = ("replication_clusters", "active_cluster", "failover_pending")
_OFFLOADING: Final = ("offload_threshold_bytes", "offload_threshold_ms")
_TOPIC_POLICIES: Final = f"{paths.TOPIC_POLICIES}/"
MAX_NAMED: Final = 5

Policies = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """What the plan must know about the cluster, and the operator's choices."""

    bookies: int
    defaults: TopicPolicies = field(default_factory=TopicPolicies)
    is_standalone: bool = False
    policies: Mapping[str, Any] = field(default_factory=dict)
    """The cluster's own policies."""
    is_resumed: bool = False
    has_object_store: bool = False
    lower_quorums: bool = False
    keep_peers: bool | None = None
    suspend_expiry: bool = False
    damaged_topics: Sequence[str] = ()
    """The topics that may lack subscriptions, for which they must keep their messages."""


class RestorePlan:
    """The nodes to restore, and `notes` that tell the operator what differs from the original.

    Creating it raises InvalidArgument, NotEnoughBookies or ResourceExists if the operator must act.
    """

    def __init__(self, nodes: Mapping[str, bytes], target: Target) -> None:
        self.nodes = dict(nodes)
        self.notes: list[str] = []
        self._target = target
        self._levels: dict[str, Policies] = {paths.CLUSTER_POLICIES: {}}
        """The policies of the cluster, then the namespaces and then the topics, by path."""
        for path in sorted(filter(nodes.get, filter(_has_policies, nodes)), key=_depth):
            self._levels[path] = _policies_in(path, nodes[path])
        before = {path: dict(policies) for path, policies in self._levels.items()}
        self._quorums: dict[str, Quorums] = {}
        self._policies: dict[frozenset[tuple[str, object]], TopicPolicies] = {}
        self._choose_peers()
        self._add_own_policies()
        self._fit_quorums()
        self._note_other_needs()
        self._suspend_expiry()
        for path, policies in self._levels.items():
            if policies != before.get(path) or (path == paths.CLUSTER_POLICIES and target.policies):
                self.nodes[path] = _with_policies(path, nodes.get(path), policies)

    def quorums_of(self, topic: str) -> Quorums:
        """Return the quorums that a broker will use for a topic or a partition."""
        if topic not in self._quorums:
            path = paths.topic_policies(TopicName.parse(topic).base.full)
            found = self._inherited(path) | self._levels.get(path, {})
            stored_factor = found.get("kafka_replication_factor", 0)
            self._quorums[topic] = _quorums(
                *(found[name] for name in _QUORUMS), stored_factor, found.get("kafka_configs", "")
            )
        return self._quorums[topic]

    def policies_of(self, topic: str) -> TopicPolicies:
        """Return the policies of a topic or a partition, except for its quorums."""
        path = paths.topic_policies(TopicName.parse(topic).base.full)
        stored = self._inherited(path) | self._levels.get(path, {})
        changes = checked_from_store(
            {name: value for name, value in stored.items() if name not in _QUORUMS}, Level.CLUSTER
        )
        if (key := frozenset(changes.items())) not in self._policies:
            self._policies[key] = self._target.defaults.overlay(changes)
        return self._policies[key]

    @property
    def is_expiry_suspended(self) -> bool:
        """Whether expiry is suspended for the whole cluster."""
        return bool(self._levels[paths.CLUSTER_POLICIES].get(EXPIRY_SUSPENDED))

    def _suspend_expiry(self) -> None:
        if self._target.suspend_expiry or self._target.policies.get(EXPIRY_SUSPENDED):
            for path in without_resumed_expiry(self.nodes):
                del self._levels[path][EXPIRY_SUSPENDED]
            self._levels[paths.CLUSTER_POLICIES][EXPIRY_SUSPENDED] = True
        if self.is_expiry_suspended:
            self.notes.append(
                "Expiry is suspended, so no space is freed. To resume it:"
                f" magnetar admin policies set {EXPIRY_SUSPENDED}= --cluster"
            )
        for topic in self._target.damaged_topics:
            self._levels.setdefault(paths.topic_policies(topic), {})[EXPIRY_SUSPENDED] = True

    def _inherited(self, path: str) -> Policies:
        found = {name: getattr(self._target.defaults, name) for name in _QUORUMS}
        if path != paths.CLUSTER_POLICIES:
            found |= self._levels[paths.CLUSTER_POLICIES]
        if path.startswith(_TOPIC_POLICIES):
            found |= self._levels.get("/".join([paths.TENANTS, *path.split("/")[3:5]]), {})
        return found

    def _choose_peers(self) -> None:
        value = self.nodes.get(paths.PEERS)
        record = decode_peers(value) if value else PeersRecord()
        if not (names := ", ".join(sorted(record.peers))):
            return
        if self._target.keep_peers is None:
            raise InvalidArgument(
                f"the backup is of cluster {record.own_name}, which replicates with {names}; add"
                f" `--peers keep` if this restore replaces {record.own_name}, or `--peers drop` for"
                " a copy that must not contact them"
            )
        if self._target.keep_peers:
            self.notes.append(
                f"It replicates with {names} as {record.own_name}, so the original must not run"
                " again. If its address is new, change that at the peers."
            )
            return
        self.nodes[paths.PEERS] = encode_peers(replace(record, peers={}))
        self._remove(_REPLICATION)
        self.notes.append(f"The peers ({names}) and the policies of replication are removed.")

    def _add_own_policies(self) -> None:
        """The target's quorums describe its bookies. Its other policies could delete messages."""
        policies, own = self._levels[paths.CLUSTER_POLICIES], self._target.policies
        for name, value in own.items():
            is_harmless = name in (*_QUORUMS, EXPIRY_SUSPENDED)
            if not is_harmless and value != policies.get(name) and not self._target.is_resumed:
                raise ResourceExists(
                    f"the target has the policy {name}={value}, which differs from the backup;"
                    " restore into a cluster without it, and set it afterwards"
                )
        quorums = {name: own[name] for name in _QUORUMS if name in own}
        if quorums and not self._target.is_standalone:
            if quorums != {name: policies.pop(name) for name in _QUORUMS if name in policies}:
                text = ", ".join(f"{name}={value}" for name, value in quorums.items())
                self.notes.append(f"The cluster keeps its own policies {text}.")
            policies |= quorums

    def _fit_quorums(self) -> None:
        target = self._target
        if target.is_standalone:
            if changed := self._remove(_QUORUMS):
                self.notes.append(
                    f"A standalone keeps one copy, so the quorums of {_named(changed)} are removed."
                )
            return
        if not target.bookies:
            raise NotEnoughBookies("no bookie is running and writable; start the bookies first")
        if changed := self._change_quorums(_ordered):
            self.notes.append(f"The quorums of {_named(changed)} are completed to fit together.")

        def lowered(own: Policies, inherited: Policies) -> Policies:
            found = inherited | own
            if found["write_quorum"] <= target.bookies:
                return {}
            return {name: target.bookies for name in _QUORUMS if found[name] > target.bookies}

        copies = max(
            (self._inherited(at) | own)["write_quorum"] for at, own in self._levels.items()
        )
        if not (changed := self._change_quorums(lowered)):
            return
        if not target.lower_quorums:
            raise NotEnoughBookies(
                f"the write_quorum of {_named(changed)} needs up to {copies} writable bookies, and"
                f" the cluster has {target.bookies}; start more, or add --lower-quorums"
            )
        self.notes.append(f"The quorums of {_named(changed)} are lowered to {target.bookies}.")

    def _change_quorums(self, changes: Callable[[Policies, Policies], Policies]) -> list[str]:
        changed = []
        for path, own in self._levels.items():
            if found := changes(own, self._inherited(path)):
                own |= found
                changed.append(path)
        return changed

    def _remove(self, names: tuple[str, ...]) -> list[str]:
        changed = [path for path, own in self._levels.items() if own.keys() & names]
        for path in changed:
            self._levels[path] = {k: v for k, v in self._levels[path].items() if k not in names}
        return changed

    def _note_other_needs(self) -> None:
        offloading = [
            path
            for path, own in self._levels.items()
            if any(own.get(name, -1) >= 0 for name in _OFFLOADING)
        ]
        if offloading and not self._target.has_object_store:
            self.notes.append(
                f"The policies of {_named(offloading)} offload ledgers, which needs brokers with"
                " --object-store. Until then, all messages stay on the bookies."
            )
        users = [
            value for path, value in self.nodes.items() if path.startswith(paths.USERS) and value
        ]
        if any(decode_user(value).access_keys for value in users):
            self.notes.append(
                "The users' access keys work only with the original's --secrets-key, which no"
                " backup contains."
            )


def _ordered(own: Policies, inherited: Policies) -> Policies:
    """Return the inherited quorums that must change to suit those that this level sets."""
    changes = {}
    for at, name in enumerate(_QUORUMS):
        if name not in own:
            lowest = max((own[one] for one in _QUORUMS[:at] if one in own), default=1)
            highest = [own[one] for one in _QUORUMS[at:] if one in own]
            if (value := min([max(inherited[name], lowest), *highest])) != inherited[name]:
                changes[name] = value
    return changes


@lru_cache(1_024)  # validating policies is slow
def _quorums(ack: int, write: int, ensemble: int, factor: int, kafka_configs: str) -> Quorums:
    policies = TopicPolicies(
        ensemble_size=ensemble,
        write_quorum=write,
        ack_quorum=ack,
        kafka_replication_factor=factor,
        kafka_configs=kafka_configs,
    )
    return Quorums(ensemble, write, effective_ack_quorum(policies))


def without_resumed_expiry(nodes: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return new values for the nodes whose policies would override a suspension of expiry."""
    changed = {}
    for path in filter(nodes.get, filter(_has_policies, nodes)):
        policies = _policies_in(path, nodes[path])
        if policies.pop(EXPIRY_SUSPENDED, None) is False:
            changed[path] = _with_policies(path, nodes[path], policies)
    return changed


def _policies_in(path: str, value: bytes) -> Policies:
    decode = decode_namespace if _is_namespace(path) else decode_policies
    return dict(decode(value).policies)


def _depth(path: str) -> int:
    return path.count("/")


def _is_namespace(path: str) -> bool:
    return path.startswith(f"{paths.TENANTS}/") and _depth(path) == 3


def _has_policies(path: str) -> bool:
    is_topic = path.startswith(_TOPIC_POLICIES) and paths.is_leaf(path)
    return is_topic or _is_namespace(path) or path == paths.CLUSTER_POLICIES


def _with_policies(path: str, value: bytes | None, policies: Policies) -> bytes:
    if value and _is_namespace(path):
        return encode_namespace(replace(decode_namespace(value), policies=policies))
    record = decode_policies(value) if value else PoliciesRecord()
    return encode_policies(replace(record, policies=policies))


def _named(changed: list[str]) -> str:
    def name(path: str) -> str:
        parts = [*map(paths.decode_name, path.split("/"))]
        if _is_namespace(path):
            return f"namespace {parts[2]}/{parts[3]}"
        return f"topic {parts[3]}/{parts[4]}/{parts[6]}" if parts[3:] else "the cluster"

    return listed([*map(name, changed)])


def listed(names: Sequence[str]) -> str:
    """Return the first few names, and the number of the others."""
    more = f" and {len(names) - MAX_NAMED:,} more" if names[MAX_NAMED:] else ""
    return ", ".join(names[:MAX_NAMED]) + more
