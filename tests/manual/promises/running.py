"""The promises of the guides on deploying, scaling and monitoring."""

PROMISES = {
    "operating/scaling.md": {
        "One topic is never split": (
            "broker/cluster/ownership/ownership::an_owned_topic_is_served_by_its_owner_only"
        ),
    },
    "reference/behaviour/scaling.md": {
        "never deleted while that broker's session lives": (
            "server/tools/orphans::a_ledger_stays_writable_while_its_creator_lives"
        ),
    },
    "operating/cluster.md": {
        "and none is lost": "chaos/runs::a_short_round_kills_an_owner_and_two_bookies"
        " chaos/runs::all_scenarios_pass_as_processes",
        "never give it to another bookie": (
            "bookie/identity::a_second_disk_under_the_same_id_is_refused"
        ),
    },
    "reference/metrics.md": {
        "Always 1; the label": "manual/operating::the_version_metric_is_1",
    },
    "reference/behaviour/sizing.md": {
        "a tenant always leaves room for the other tenants": "broker/topic/memory/budget::"
        "a_tenant_that_has_filled_its_share_leaves_room_for_another",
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
    },
}
