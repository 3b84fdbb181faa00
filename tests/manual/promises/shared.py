"""The tests that show promises of several pages."""

ACKNOWLEDGED = "manual/consuming::exactly_the_unacknowledged_messages_come_again"
COPIED_ONCE = "manual/dead_letters::a_message_stays_until_its_copy_is_stored_and_is_copied_once"
STORED_ONCE = (
    "manual/producing::messages_on_their_way_are_stored_once_and_in_the_order_of_their_key"
)
UNPARTITIONED = "manual/producing::namespace_policies_partition_neither_ordered_nor_memory_topics"
REPLICATED = "manual/producing::publishing_goes_on_without_the_peer_and_each_message_arrives_once"
PULLED = "manual/consuming::a_pull_brings_one_message_at_least_and_no_more_than_requested"
MEMBER_AWAY = "manual/consuming::a_broadcast_member_that_is_away_keeps_its_backlog"
CERTAIN = "manual/producing::cancelled_and_moved_are_certain"
NO_PROMISE = ""
"""Marks advice, and other sentences that use such a word without promising anything."""
