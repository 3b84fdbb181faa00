"""Former faults that the differential test must find, each as replacements of source text."""

from tests.differential.subject import mutant

HANDLER = "broker/protocols/pulsar"

MUTANTS = (
    mutant(
        name="new_topics_not_announced",
        defect="a pattern consumer finds a new topic only at its next poll",
        file=f"{HANDLER}/connection.py",
        old='"topic_watches": True,',
        new='"topic_watches": False,',
    ),
    mutant(
        name="id_changes_with_redelivery",
        defect="the rest of a batch comes back under other ids",
        file=f"{HANDLER}/batch_parts.py",
        old='skipped = int.from_bytes(delivery.skip, "little")',
        new="return PartForm.SINGLES",
    ),
    mutant(
        name="delayed_messages_not_counted",
        defect="a subscription's statistics omit the delayed messages",
        file="broker/service/administration/topics/stats.py",
        old="scheduled_messages=topic.scheduled_for(subscription),",
        new="scheduled_messages=0,",
    ),
    mutant(
        name="cumulative_covers_too_much",
        defect="a cumulative acknowledgement extends to a later, individual one in its batch",
        file="broker/api/requests.py",
        old="mask & ~(mask + 1) if self.batch_mask < 0 else mask",
        new="mask",
    ),
)
