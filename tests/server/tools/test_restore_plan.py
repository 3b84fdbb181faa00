"""A restore adapts quorums and peers to its target, and chooses no backup silently."""

from dataclasses import fields, replace

import pytest

from ledger.backup.manifest import Summary
from ledger.backup.repository import Listing
from ledger.backup.restore_checks import require_space
from ledger.quorum import Quorums
from magnetar.errors import InvalidArgument, NotEnoughBookies, ResourceExists
from metadata import paths
from metadata.peers import Peer, PeersRecord, decode_peers, encode_peers
from metadata.tenants import (
    NamespaceRecord,
    PoliciesRecord,
    decode_namespace,
    decode_policies,
    encode_namespace,
    encode_policies,
)
from metadata.users import AccessKeyRecord, UserRecord, encode_user
from server.parts import STANDALONE_POLICIES
from server.tools.restore_plan import RestorePlan, Target
from server.tools.stored_backups import chosen_backup

TOPIC, OTHER = "persistent://public/default/t", "persistent://public/default/other"
NAMESPACE = paths.namespace("public", "default")
FIVE = {"ensemble_size": 5, "write_quorum": 5, "ack_quorum": 4}
IN_SYNC = {"kafka_configs": '{"min.insync.replicas": "3"}', "kafka_replication_factor": 3}


def nodes(cluster=None, namespace=None, topic=None):
    found = {NAMESPACE: encode_namespace(NamespaceRecord("public", "default", namespace or {}))}
    for path, policies in ((paths.CLUSTER_POLICIES, cluster), (paths.topic_policies(TOPIC), topic)):
        if policies:
            found[path] = encode_policies(PoliciesRecord(policies))
    return found


def test_a_backup_without_quorums_gets_three_copies_and_no_changes():
    plan = RestorePlan(nodes(topic=IN_SYNC), Target(bookies=4))
    assert (plan.nodes, plan.notes) == (nodes(topic=IN_SYNC), [])
    assert plan.quorums_of(OTHER) == Quorums(3, 3, 2)
    assert plan.quorums_of(f"{TOPIC}-partition-1") == Quorums(3, 3, 3)


@pytest.mark.parametrize("level", ["cluster", "namespace", "topic"])
def test_quorums_that_need_more_bookies_are_lowered_only_on_request(level):
    backup = nodes(**{level: FIVE | IN_SYNC})
    with pytest.raises(NotEnoughBookies, match=rf"{level}.* up to 5 .* has 2; .* --lower-quorums"):
        RestorePlan(backup, Target(bookies=2))
    plan = RestorePlan(backup, Target(bookies=2, lower_quorums=True))
    assert level in plan.notes[0]
    stored = RestorePlan(plan.nodes, Target(bookies=2))
    assert stored.quorums_of(TOPIC) == stored.quorums_of(OTHER) == Quorums(2, 2, 2)

    alone = Target(bookies=1, defaults=STANDALONE_POLICIES, is_standalone=True)
    plan = RestorePlan(backup, alone)
    assert level in plan.notes[0] and plan.quorums_of(TOPIC) == Quorums(1, 1, 1)
    assert RestorePlan(plan.nodes, Target(bookies=3)).quorums_of(TOPIC) == Quorums(3, 3, 3)


def test_quorums_are_completed_where_the_target_has_other_defaults():
    plan = RestorePlan(nodes(namespace={"ensemble_size": 1}), Target(bookies=3))
    assert decode_namespace(plan.nodes[NAMESPACE]).policies == dict.fromkeys(FIVE, 1)

    two = dict.fromkeys(FIVE, 2)
    plan = RestorePlan(nodes(FIVE, topic={"ack_quorum": 3}), Target(bookies=3, policies=two))
    assert decode_policies(plan.nodes[paths.CLUSTER_POLICIES]).policies == two
    assert (plan.quorums_of(OTHER), plan.quorums_of(TOPIC)) == (Quorums(2, 2, 2), Quorums(3, 3, 3))


def test_other_policies_of_the_target_are_neither_merged_nor_overwritten():
    target = Target(bookies=3, policies={"message_ttl_ms": 5})
    with pytest.raises(ResourceExists, match="message_ttl_ms=5"):
        RestorePlan(nodes(), target)
    assert not RestorePlan(nodes({"message_ttl_ms": 5}), target).notes


def test_peers_need_a_choice():
    peers = PeersRecord("east", True, {"west": Peer("magnetar://west:6650", token="secret")})
    policies = {"replication_clusters": "east,west", "active_cluster": "west"}
    backup = nodes(namespace=policies | {"retention_minutes": 1})
    backup[paths.PEERS] = encode_peers(peers)
    with pytest.raises(InvalidArgument, match=r"replicates with west; add `--peers keep`"):
        RestorePlan(backup, Target(bookies=3))
    assert RestorePlan(backup, Target(bookies=3, keep_peers=True)).nodes == backup
    dropped = RestorePlan(backup, Target(bookies=3, keep_peers=False)).nodes
    assert decode_peers(dropped[paths.PEERS]) == replace(peers, peers={})
    assert decode_namespace(dropped[NAMESPACE]).policies == {"retention_minutes": 1}


def test_the_notes_name_what_the_brokers_need():
    user = UserRecord("", "u", access_keys=(AccessKeyRecord("key", "1"),))
    backup = nodes(topic={"offload_threshold_ms": 0}) | {paths.user("", "u"): encode_user(user)}
    store, key = RestorePlan(backup, Target(bookies=3)).notes
    assert "topic public/default/t" in store and "--secrets-key" in key
    assert RestorePlan(backup, Target(bookies=3, has_object_store=True)).notes == [key]


def test_one_large_disk_does_not_make_up_for_two_small_ones():
    require_space([(90, 3)], [(100, 100)] * 3)
    with pytest.raises(NotEnoughBookies, match="need 270 bytes"):
        require_space([(90, 3)], [(10_000, 10_000), (99, 100), (99, 100)])


def test_the_newest_backup_is_chosen_only_without_doubt():
    blank = Summary(*(0 for _ in fields(Summary)))
    late_clock = replace(blank, backup_id="1", series="a", number=1, moment_ms=9)
    newest = replace(blank, backup_id="2", series="a", number=2)
    other = replace(blank, backup_id="3", series="b", number=1)
    assert chosen_backup(Listing((newest, late_clock), ()), "", "S") == newest
    with pytest.raises(InvalidArgument, match=r"several clusters.* 2 of a, 3 of b"):
        chosen_backup(Listing((newest, other, late_clock), ()), "", "S")
    damaged = Listing((newest, other), ("backups/a/summaries/4: damaged",))
    for backup_id in ("", "4"):
        with pytest.raises(InvalidArgument, match="cannot read backups/a/summaries/4"):
            chosen_backup(damaged, backup_id, "S")
    assert chosen_backup(damaged, "3", "S") == other
