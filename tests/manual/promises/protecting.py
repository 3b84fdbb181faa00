"""The promises of the guides on security, replication, backups and upgrades."""

from tests.manual.promises.shared import REPLICATED

PROMISES = {
    "reference/behaviour/access_control.md": {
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
    "operating/access_control.md": {
        "never a superuser": "broker/access/separation::"
        "a_tenants_role_has_no_rights_outside_its_tenant",
    },
    "operating/encryption.md": {
        "Host names are always checked": "broker/protocols/rpc/tls::"
        "a_certificate_for_another_host_is_refused",
    },
    "operating/replication.md": {
        "a publish never waits for another site": REPLICATED,
        "Every message arrives once": REPLICATED,
    },
    "operating/upgrading.md": {
        "Nothing is lost: they open again": "manual/operating::"
        "a_topic_in_a_newer_format_does_not_open_and_is_whole_after_the_upgrade",
    },
}
