"""Every path of the metadata, built here and nowhere else.

    /cluster                                    who the cluster is
    /key-confirmations/STAGE-PROCESS            a process knows this stage of a key rotation
    /held-level                                 the level of the last old broker, and when it went
    /peers                                      its name, and the clusters at other sites
    /policies/cluster                           policies of the whole cluster
    /policies/revoked-tokens                    the ids of revoked tokens
    /policies/topics/TENANT/NAMESPACE/BB/TOPIC  policies of one topic
    /tenants/TENANT/NAMESPACE                   tenants and their namespaces
    /topics/TENANT/NAMESPACE/BB/TOPIC           a topic: owner, ledgers, state ledgers; or a
                                                partitioned topic: its number of partitions
    /partitioned/TENANT/NAMESPACE/BB/TOPIC      which of them are partitioned
    /subscriptions/TENANT/NAMESPACE/BB/TOPIC-MS/KEY  a subscription of all partitions of the
                                                topic that was created at that time
    /patterns/TENANT/NAMESPACE/KEY              when a pattern subscription began
    /operations/KEY                             an unfinished operation on all partitions
    /pages/TENANT/NAMESPACE/BB/TOPIC/PAGE       oldest ledgers of a topic that has very many
    /deleted/TENANT/NAMESPACE/BB/TOPIC          a topic of this name was deleted; only with peers
    /deleted-shared/NAME                        so was a tenant or namespace that peers have
    /generations/TENANT/NAMESPACE               changes when a namespace's topics do
    /scheduled/BB/LEDGER-TOPIC                  a topic has this ledger in its schedule
    /ledgers/next                               the next free ledger id
    /ledgers/restored                           when the metadata were set back
    /ledgers/unclaimed/LEDGER                   a ledger that the metadata were too old to have
    /ledgers/by-id/HHHHHHHHHH/MMM/LLL           a ledger, by its id in hexadecimal
    /bookies/registered/BOOKIE  (ephemeral)     a live bookie
    /bookies/cookies/BOOKIE                     the identity of a bookie's disks
    /bookies/marks/BOOKIE                       how far a bookie's log is synced
    /bookies/reported/BOOKIE                    below which id it has listed its unclaimed ledgers
    /bookies/leaving/BOOKIE                     a bookie that is being decommissioned
    /brokers/BROKER             (ephemeral)     a live broker
    /replication/BROKER         (ephemeral)     how far its peers lag

Names that people choose are percent-encoded. BB is a hash of the topic's name (256 buckets),
and a ledger's id is cut in three, so that no list of children comes near the 1 MB of a packet.
"""

from __future__ import annotations

import zlib
from hashlib import blake2b
from typing import Final
from urllib.parse import quote, unquote

from magnetar.errors import InvalidArgument, InvalidTopicName
from magnetar.ids import BookieId, BrokerId, LedgerId

CLUSTER: Final = "/cluster"
KEY_CONFIRMATIONS: Final = "/key-confirmations"
HELD_LEVEL: Final = "/held-level"
PEERS: Final = "/peers"
CLUSTER_POLICIES: Final = "/policies/cluster"
REVOKED_TOKENS: Final = "/policies/revoked-tokens"
TENANTS: Final = "/tenants"
TOPICS: Final = "/topics"
ZOOKEEPER_OWN: Final = "/zookeeper"
LEDGER_PAGES: Final = "/pages"
OPERATIONS: Final = "/operations"
SCHEDULED: Final = "/scheduled"
NEXT_LEDGER: Final = "/ledgers/next"
RESTORATIONS: Final = "/ledgers/restored"
UNCLAIMED_LEDGERS: Final = "/ledgers/unclaimed"
LEDGERS: Final = "/ledgers/by-id"
BOOKIES: Final = "/bookies/registered"
BOOKIE_COOKIES: Final = "/bookies/cookies"
BOOKIE_MARKS: Final = "/bookies/marks"
LEAVING_BOOKIES: Final = "/bookies/leaving"
BROKERS: Final = "/brokers"
REPLICATION_LAG: Final = "/replication"

PERSISTENT: Final = "persistent://"
_SAFE: Final = "~:@!$&'()*+,;="


def encode_name(name: str) -> str:
    """A name chosen by a user as one part of a path; raises InvalidArgument when it is empty."""
    if not name:
        raise InvalidArgument("a name must not be empty")
    encoded = quote(name, safe=_SAFE)
    return encoded if encoded.strip(".") else encoded.replace(".", "%2E")


def decode_name(part: str) -> str:
    """The inverse of `encode_name`."""
    return unquote(part)


def split_topic(name: str) -> tuple[str, str, str]:
    """(tenant, namespace, local name) of a full persistent name; raises InvalidTopicName."""
    tenant, _, rest = name.removeprefix(PERSISTENT).partition("/")
    namespace, _, local = rest.partition("/")
    if not name.startswith(PERSISTENT) or not (tenant and namespace and local):
        raise InvalidTopicName(
            f"only topics named {PERSISTENT}tenant/namespace/topic are recorded, not {name!r}"
        )
    return tenant, namespace, local


def tenant(name: str) -> str:
    return f"{TENANTS}/{encode_name(name)}"


def namespace(tenant_name: str, name: str) -> str:
    return f"{tenant(tenant_name)}/{encode_name(name)}"


def topics_of(tenant_name: str, namespace_name: str) -> str:
    """The folder of the topic buckets of a namespace."""
    return f"/topics/{encode_name(tenant_name)}/{encode_name(namespace_name)}"


def topic(name: str) -> str:
    """The node of a topic, by its full name; raises InvalidTopicName."""
    return f"/topics/{_topic_part(name)}"


def topic_bucket(name: str) -> str:
    """The folder of a topic's node; raises InvalidTopicName."""
    return topic(name).rpartition("/")[0]


def ledger_pages_of(name: str) -> str:
    """The folder of a topic's pages of ledgers, by its full name; raises InvalidTopicName."""
    return f"{LEDGER_PAGES}/{_topic_part(name)}"


def ledger_page(name: str, page: str) -> str:
    """One page."""
    return f"{ledger_pages_of(name)}/{page}"


def partitioned_topics_of(tenant_name: str, namespace_name: str) -> str:
    """The folder of the buckets in which the partitioned topics of a namespace are listed."""
    return f"/partitioned/{encode_name(tenant_name)}/{encode_name(namespace_name)}"


def partitioned_topic(name: str) -> str:
    """The entry that lists a topic as partitioned, by its full name; raises InvalidTopicName."""
    return f"/partitioned/{_topic_part(name)}"


def deleted_topic(name: str) -> str:
    """The node of a topic's deletion mark; raises InvalidTopicName."""
    return f"/deleted/{_topic_part(name)}"


def key_of(*names: str) -> str:
    """Return a short part of a path for these names, which may be long."""
    return blake2b("\0".join(names).encode(), digest_size=16).hexdigest()


def subscriptions_of(name: str, created_ms: int) -> str:
    """The folder of a partitioned topic's subscriptions; raises InvalidTopicName."""
    return f"/subscriptions/{_topic_part(name)}-{created_ms}"


def pattern_subscriptions_of(tenant_name: str, namespace_name: str) -> str:
    """The folder of a namespace's pattern subscriptions."""
    return f"/patterns/{encode_name(tenant_name)}/{encode_name(namespace_name)}"


def operation(key: str) -> str:
    return f"{OPERATIONS}/{key}"


def deleted_shared(name: str) -> str:
    """The node of the deletion mark of a tenant or a tenant/namespace."""
    return f"/deleted-shared/{encode_name(name)}"


def topic_generation(tenant_name: str, namespace_name: str) -> str:
    """Written after a change of the topics of a namespace."""
    return f"/generations/{encode_name(tenant_name)}/{encode_name(namespace_name)}"


def scheduled_topic(name: str, ledger_id: LedgerId) -> str:
    """The node which says that this topic has this ledger in its schedule. The names in a bucket
    sort by ledger."""
    bucket = zlib.crc32(name.encode()) & 0xFF
    local = encode_name(name.removeprefix(PERSISTENT))
    return f"{SCHEDULED}/{bucket:02x}/{_ledger_number(ledger_id):016x}-{local}"


def scheduled_topic_of(part: str) -> tuple[str, LedgerId]:
    """The topic's full name and the ledger, from the last part of a `scheduled_topic` path."""
    number, _, local = part.partition("-")
    return PERSISTENT + decode_name(local), LedgerId(int(number, 16))


def topic_policies_of(tenant_name: str, namespace_name: str) -> str:
    """The folder of the buckets of policies of a namespace's topics."""
    return f"/policies/topics/{encode_name(tenant_name)}/{encode_name(namespace_name)}"


def topic_policies(name: str) -> str:
    """The node of a topic's own policies; raises InvalidTopicName."""
    return f"/policies/topics/{_topic_part(name)}"


def _topic_part(name: str) -> str:
    tenant_name, namespace_name, local = split_topic(name)
    bucket = zlib.crc32(local.encode()) & 0xFF
    return (
        f"{encode_name(tenant_name)}/{encode_name(namespace_name)}"
        f"/{bucket:02x}/{encode_name(local)}"
    )


def ledger(ledger_id: LedgerId) -> str:
    """Raises InvalidArgument for a negative id or one above 63 bits."""
    number = _ledger_number(ledger_id)
    return f"{LEDGERS}/{number >> 24:010x}/{number >> 12 & 0xFFF:03x}/{number & 0xFFF:03x}"


def _ledger_number(ledger_id: LedgerId) -> int:
    if not 0 <= ledger_id < 1 << 63:
        raise InvalidArgument(f"not a ledger id: {ledger_id}")
    return ledger_id


def unclaimed_ledger(ledger_id: LedgerId) -> str:
    """Names sort by id."""
    return f"{UNCLAIMED_LEDGERS}/{_ledger_number(ledger_id):016x}"


def ledger_bucket(ledger_id: LedgerId) -> str:
    """The folder of a ledger's node, common to 4096 consecutive ids."""
    return ledger(ledger_id).rpartition("/")[0]


def ledger_id_of(high: str, middle: str, low: str) -> LedgerId:
    """The id whose `ledger` path ends in these three parts; raises ValueError."""
    return LedgerId(int(high, 16) << 24 | int(middle, 16) << 12 | int(low, 16))


def bookie(bookie_id: BookieId) -> str:
    return f"{BOOKIES}/{encode_name(bookie_id)}"


def bookie_cookie(bookie_id: BookieId) -> str:
    return f"{BOOKIE_COOKIES}/{encode_name(bookie_id)}"


def bookie_mark(bookie_id: BookieId) -> str:
    return f"{BOOKIE_MARKS}/{encode_name(bookie_id)}"


def bookie_report(bookie_id: BookieId) -> str:
    return f"/bookies/reported/{encode_name(bookie_id)}"


def leaving_bookie(bookie_id: BookieId) -> str:
    return f"{LEAVING_BOOKIES}/{encode_name(bookie_id)}"


def broker(broker_id: BrokerId) -> str:
    return f"{BROKERS}/{encode_name(broker_id)}"


def replication_lag(broker_id: BrokerId) -> str:
    return f"{REPLICATION_LAG}/{encode_name(broker_id)}"
