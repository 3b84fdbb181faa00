"""The promises of the concepts and tutorials."""

PROMISES = {
    "concepts/README.md": {
        "a crash lose no acknowledged message": (
            "features/at_least_once::every_message_is_seen_although_everything_is_killed"
        ),
    },
    "tutorials/local_cluster.md": {
        "No message is lost on the way": "manual/tutorials::a_tutorial_prints_what_it_shows",
    },
}
