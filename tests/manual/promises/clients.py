"""The promises of the guides for other systems' clients."""

PROMISES = {
    "reference/behaviour/kafka.md": {
        "a coordinator's death loses no commit": (
            "broker/protocols/kafka/groups::the_next_coordinator_has_the_commits_and_needs_no_rebalance"
        ),
        "remove it only for": (
            "broker/protocols/pulsar/prefixes::json_loses_its_prefix"
            " broker/schemas/confluent/clients::protobuf_that_was_registered_as_text"
        ),
        "An id never names another schema": (
            "broker/schemas/confluent/api::soft_and_permanent_deletion"
        ),
        "always compared in a normalized form": (
            "broker/schemas/confluent/api::equal_content_has_one_id_in_all_subjects"
        ),
    },
    "reference/rabbitmq_differences.md": {
        "Dead letters are delivered at least once": (
            "broker/protocols/amqp/failures::a_dead_letter_waits_for_a_full_queue"
        ),
    },
    "reference/behaviour/mqtt.md": {
        "reaches the other side at least once": (
            "broker/protocols/mqtt/exchange::the_log_keeps_what_a_full_queue_refuses"
            " broker/protocols/mqtt/exchange::a_mandatory_message_is_kept_or_returned"
        ),
    },
    "clients/mqtt.md": {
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
    "clients/rocketmq.md": {
        "A half message is never rolled back for lack of a response": (
            "broker/protocols/rocketmq/transactions::"
            "a_producer_at_another_broker_is_asked_after_the_owner_died"
        ),
    },
    "clients/rabbitmq.md": {
        "each task runs at least once": (
            "interop/rabbitmq_clients/celery::all_tasks_complete_while_processes_are_killed"
        ),
    },
}
