"""Each promise of the cookbook and the operating manual, with the tests that show it.

A promise is quoted briefly. A test is `FILE::NAME`, without `tests/`, `test_` and `.py`.
"""

from __future__ import annotations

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

PROMISES: dict[str, dict[str, str]] = {
    "cookbook/acknowledgement.md": {
        "the message is never delivered again": ACKNOWLEDGED,
        "other keys are never held up": "manual/consuming::a_failed_message_holds_up_only_its_key",
        "a consumer that never acknowledges stops at its limit": (
            "broker/topic/dispatch/unacknowledged_bounds::a_consumer_holds_no_more_than_it_may"
        ),
    },
    "cookbook/kafka_clients.md": {
        "a coordinator's death loses no commit": (
            "broker/protocols/kafka/groups::the_next_coordinator_has_the_commits_and_needs_no_rebalance"
        ),
    },
    "reference/rabbitmq_differences.md": {
        "Dead letters are delivered at least once": (
            "broker/protocols/amqp/failures::a_dead_letter_waits_for_a_full_queue"
        ),
    },
    "cookbook/mqtt_clients.md": {
        "reaches the other side at least once": (
            "broker/protocols/mqtt/exchange::the_log_keeps_what_a_full_queue_refuses"
            " broker/protocols/mqtt/exchange::a_mandatory_message_is_kept_or_returned"
        ),
        "gets each message with QoS 2 exactly once": (
            "chaos/mqtt_clients::nothing_is_lost_qos_2_is_not_repeated_and_wills_are_published"
        ),
        "nothing is lost or repeated": (
            "broker/protocols/mqtt/resuming::a_planned_move_loses_and_repeats_nothing"
        ),
        "its will is not published": (
            "broker/protocols/mqtt/resuming::"
            "only_a_client_that_does_not_return_has_its_will_published"
        ),
    },
    "operating/from_rocketmq.md": {
        "A half message is never rolled back for lack of a response": (
            "broker/protocols/rocketmq/transactions::"
            "a_producer_at_another_broker_is_asked_after_the_owner_died"
        ),
    },
    "cookbook/celery.md": {
        "each task runs at least once": (
            "interop/rabbitmq_clients/celery::all_tasks_complete_while_processes_are_killed"
        ),
    },
    "cookbook/confluent_registry.md": {
        "Brokers never add or remove it": (
            "broker/schemas/confluent/clients::protobuf_that_was_registered_as_text"
        ),
        "An id never names another schema": (
            "broker/schemas/confluent/api::soft_and_permanent_deletion"
        ),
        "always compared in a normalized form": (
            "broker/schemas/confluent/api::equal_content_has_one_id_in_all_subjects"
        ),
    },
    "cookbook/administration.md": {
        "A member that never returns keeps its backlog": MEMBER_AWAY,
    },
    "cookbook/connecting.md": {
        "unless it was never used": "client/sync/forked_programs::what_a_child_inherits"
    },
    "cookbook/consuming.md": {
        "a message that is not acknowledged is delivered again after any crash": f"{ACKNOWLEDGED}"
        " features/at_least_once::every_message_is_seen_although_everything_is_killed",
        "No repetition while you have a message": (
            "manual/consuming::a_consumer_does_not_get_again_what_it_has"
        ),
    },
    "cookbook/dead_letters.md": {
        "acknowledges the original only once the copy is as durable": COPIED_ONCE,
        "Dead letters stay until they are redriven": (
            "broker/topic/forwarding/kept_dead_letters::only_a_limit_of_their_own_topic_discards_dead_letters"
        ),
        "If you will never redrive": (
            "manual/dead_letters::a_deleted_redrive_subscription_is_not_created_again"
        ),
        "no message is lost or written twice": (
            "manual/dead_letters::a_redrive_that_is_repeated_moves_each_message_once"
            " broker/topic/forwarding/forwarding_faults::"
            "every_redriven_message_arrives_once_and_in_order"
        ),
        "No message is lost.": COPIED_ONCE,
        "No message is copied twice": (
            f"{COPIED_ONCE}"
            " broker/topic/forwarding/forwarding_faults::"
            "every_dead_letter_arrives_once_and_in_order"
        ),
    },
    "cookbook/delayed_messages.md": {
        "no message is delivered before its time": (
            "broker/topic/schedule/fire::a_clock_that_goes_back_fires_nothing_twice_and_nothing_early"
        ),
        "The result is certain": CERTAIN,
    },
    "cookbook/http.md": {
        "stores only what is missing": (
            "broker/service/gateway/publishing::a_retry_at_any_broker_stores_nothing_twice"
            " broker/service/gateway/publishing::a_longer_retry_stores_only_the_new_messages"
        ),
        "An invalid request stores nothing": (
            "broker/service/gateway/publishing::an_invalid_request_does_not_even_create_the_topic"
        ),
        "the other site refuses it": (
            "broker/peers/failover::the_gateway_follows_a_failover_and_loses_no_leased_message"
        ),
    },
    "cookbook/filters.md": {
        "unwanted messages never cross the network": (
            "broker/topic/dispatch/filters::only_matching_messages_cross_over_with_their_ids"
        ),
        "this subscription never gets the message": (
            "manual/consuming::filtered_messages_stay_acknowledged_under_a_wider_filter"
        ),
    },
    "cookbook/limits.md": {
        "always means that the message is durable": f"{STORED_ONCE}"
        " features/reliability::nothing_confirmed_is_lost_and_no_gap_arises"
    },
    "cookbook/listeners.md": {
        "stops without losing any": "manual/consuming::a_listener_stops_without_losing_a_message"
    },
    "cookbook/many_topics.md": {
        "are consumed from their first message": (
            "broker/cluster/catalog/topic_subscriptions::a_pattern_takes_topics_created_while_it_was_stopped"
        )
    },
    "cookbook/non_persistent.md": {
        "Always write the domain": NO_PROMISE,
        "They are never partitioned": UNPARTITIONED,
    },
    "cookbook/resizing.md": {
        "They lose nothing": (
            "client/resizing/removal::a_client_of_one_draining_partition_keeps_it_and_loses_nothing"
        ),
    },
    "cookbook/partitioned_topics.md": {
        "covers a new partition from its first message": (
            "manual/consuming::a_consumer_misses_nothing_of_new_partitions"
        ),
        "a refused call changes nothing": (
            "broker/cluster/catalog/topic_subscriptions::a_refused_deletion_keeps_the_whole_backlog"
            " broker/cluster/catalog/topic_subscriptions::a_refused_termination_ends_no_partition"
        ),
        "without touching messages that were published since": (
            "broker/cluster/catalog/topic_subscriptions::an_interrupted_call_is_finished_and_spares_later_messages"
        ),
    },
    "cookbook/producers.md": {
        "No other producer publishes while it is open": (
            "manual/producing::an_exclusive_producer_keeps_every_partition"
            " manual/producing::an_exclusive_producer_has_partitions_that_are_added"
        ),
        "applies to its messages as always": (
            "broker/topic/publishing/access_modes::a_shared_producer_waits_out_an_exclusive_one"
        ),
        "Every failed message is reported": (
            "client/sending/failed_sends::messages_queued_in_a_fenced_producer_are_reported_once"
        ),
        "whatever happens to connections": STORED_ONCE,
        "a key always goes to the same partition": STORED_ONCE,
        "the topic can never be partitioned": (
            f"{UNPARTITIONED} broker/topic/dispatch/order::"
            "a_topic_with_one_order_gets_no_partitions"
        ),
    },
    "cookbook/pull.md": {"one message always fits": PULLED},
    "cookbook/retention_and_ttl.md": {
        "so it never expires before": (
            "manual/consuming::a_delayed_message_does_not_expire_before_it_is_due"
        ),
        "never decreases within a partition": (
            "broker/topic/subscriptions/expiry::a_clock_that_goes_back_lets_messages_live_longer"
        ),
    },
    "cookbook/transactions.md": {
        "never covers aborted messages": (
            "broker/features/transactions/aborted_inputs::a_prefetched_message_does_not_cover_aborted_ones"
            " broker/features/transactions/aborted_inputs::the_next_owner_protects_them"
        ),
        "never see an aborted message": (
            "client/transactions/sending::only_committed_messages_are_delivered_and_in_order"
            " client/transactions/other_features::a_peer_and_a_search_get_only_committed_messages"
            " client/transactions/other_features::readers_and_tables_skip_aborted_messages"
            " broker/features/transactions/publishing::"
            "compaction_keeps_the_committed_value_of_a_key"
        ),
    },
    "cookbook/workers.md": {
        "reaches its consumers exactly once": (
            "client/worker/kills::"
            "only_exactly_once_repeats_no_result_when_workers_and_brokers_are_killed"
        ),
        "unless it runs [exactly once]": NO_PROMISE,
        "## Exactly once": NO_PROMISE,
    },
    "cookbook/subscriptions.md": {
        "no message is processed twice without need": (
            "broker/topic/dispatch/failover_subscriptions::a_join_that_moves_a_partition_waits_for_what_is_out"
        ),
        "never more than they asked for": (
            f"{PULLED}"
            " broker/topic/dispatch/shared_dispatch::a_batch_is_split_by_what_consumers_requested"
        ),
        "two keys never wait for each other because of equal hashes": (
            "manual/consuming::a_key_does_not_wait_for_another_with_the_same_hash"
        ),
        "Reconnecting changes no option": "broker/cluster/catalog/topic_subscriptions::"
        "a_worker_that_reconnects_first_keeps_the_policy_of_another",
        "a member that never returns is kept": MEMBER_AWAY,
        "two consumers never work at the same time": "broker/cluster/ownership/ownership::"
        "after_a_silent_owner_exclusive_dispatch_waits_and_publishing_does_not"
        " broker/cluster/ownership/ownership::"
        "a_suspended_session_stops_exclusive_dispatch_after_two_thirds",
    },
    "operating/authentication.md": {
        "The key decides the algorithm, never the token": (
            "client/tokens::signatures_that_do_not_count client/tokens::a_public_key_is_no_secret"
        ),
        "It is never accepted after its `exp`": (
            "client/tokens::clocks_may_differ_at_the_start_of_a_token_but_not_at_its_end"
        ),
        "nothing reconnects, and nothing is delivered again": (
            "broker/access/renewal::every_stream_stays_open_over_renewals"
        ),
    },
    "operating/balancing.md": {
        "One topic is never split": (
            "broker/cluster/ownership/ownership::an_owned_topic_is_served_by_its_owner_only"
        )
    },
    "operating/cluster.md": {
        "and none is lost": "chaos/runs::a_short_round_kills_an_owner_and_two_bookies"
        " chaos/runs::all_scenarios_pass_as_processes",
        "never give it to another bookie": (
            "bookie/identity::a_second_disk_under_the_same_id_is_refused"
        ),
    },
    "operating/encryption.md": {
        "Host names are always checked": "broker/protocols/rpc/tls::"
        "a_certificate_for_another_host_is_refused"
    },
    "operating/metrics.md": {"Always 1; the label": "manual/operating::the_version_metric_is_1"},
    "operating/repair.md": {
        "never deleted while that broker's session lives": (
            "server/tools/orphans::a_ledger_stays_writable_while_its_creator_lives"
        )
    },
    "operating/replication.md": {
        "a publish never waits for another site": REPLICATED,
        "Every message arrives once": REPLICATED,
    },
    "operating/sizing.md": {
        "a tenant always leaves room for the other tenants": "broker/topic/memory/budget::"
        "a_tenant_that_has_filled_its_share_leaves_room_for_another"
    },
    "operating/troubleshooting.md": {
        "No message is lost while other copies exist": (
            "chaos/set_back::a_bookie_restored_from_a_snapshot_loses_no_acknowledged_message"
            " chaos/repair::a_wiped_bookie_refills_itself_and_leaves_limbo"
        ),
        "never says that a message does not exist": (
            "ledger/defects::defect_bp46_a_bookie_in_limbo_cannot_truncate_a_ledger"
            " bookie/faults::a_lost_file_is_limbo"
        ),
        "start it as always": NO_PROMISE,
    },
    "operating/upgrading.md": {
        "Nothing is lost: they open again": "manual/operating::"
        "a_topic_in_a_newer_format_does_not_open_and_is_whole_after_the_upgrade"
    },
    "operating/users.md": {
        "never a superuser": "broker/access/separation::"
        "a_tenants_role_has_no_rights_outside_its_tenant"
    },
}
