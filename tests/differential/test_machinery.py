import pytest

from tests.differential.command import SUBJECTS
from tests.differential.differences import Accepted, differences, unlisted
from tests.differential.kafka.steps import registry as kafka
from tests.differential.kafka.subject import KAFKA
from tests.differential.mosquitto.steps import registry as mosquitto
from tests.differential.mosquitto.subject import MOSQUITTO
from tests.differential.pulsar.steps import registry as pulsar
from tests.differential.pulsar.subject import PULSAR
from tests.differential.rabbitmq.steps import registry as rabbitmq
from tests.differential.rabbitmq.subject import RABBITMQ
from tests.differential.shrinking import shrink
from tests.sim.mutants import ROOT


async def test_shrinking_keeps_only_the_steps_that_the_difference_needs():
    steps = [{"do": number} for number in range(55)]
    needed = [steps[3], steps[31], steps[32], steps[54]]

    async def differs(fewer):
        return all(one in fewer for one in needed)

    assert await shrink(steps, differs) == needed


def test_an_accepted_difference_covers_only_its_path_and_its_values():
    accepted = [Accepted("", "", "", [{"path": "read/epoch", "magnetar": "null"}])]
    expected = [{"epoch": 0, "records": {"0": "a", "1": "b"}}, {"epoch": 0}]
    found = differences([{"do": "read"}] * 2, expected, [{"records": {"0": "a"}}, {"epoch": 7}])
    assert [str(one) for one in unlisted(found, accepted)] == [
        'read/records/1: expected "b", got null',
        "read/epoch: expected 0, got 7",
    ]


def test_a_note_is_not_compared_and_applies_only_to_the_values_beside_it():
    accepted = [Accepted("", "", "", [{"path": ".*/messages", "note": "overlap"}])]
    expected = [{"a": {"notes": ["overlap"], "messages": 2}, "b": {"messages": 2}}]
    found = differences([{"do": "read"}], expected, [{"a": {"messages": 1}, "b": {"messages": 1}}])
    assert [one.path for one in unlisted(found, accepted)] == ["read/b/messages"]


def test_the_comparison_ends_with_an_accepted_difference_that_changes_the_state():
    match = {"path": "read/error", "earlier": "quorum"}
    accepted = [Accepted("", "", "", [match], changes_state=True)]
    expected, found = [{"a": 1}, {"error": 1}, {"b": 1}], [{"a": 2}, {}, {"b": 2}]

    def paths(first):
        steps = [{"do": first}, {"do": "read"}, {"do": "read"}]
        return [one.path for one in unlisted(differences(steps, expected, found), accepted)]

    assert paths("quorum") == ["quorum/a"]
    assert paths("classic") == ["classic/a", "read/error", "read/b"]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("subject", "actions"),
    [
        (KAFKA, kafka.ACTIONS),
        (RABBITMQ, rabbitmq.ACTIONS),
        (MOSQUITTO, mosquitto.ACTIONS),
        (PULSAR, pulsar.ACTIONS),
    ],
    ids=SUBJECTS,
)
def test_the_seeds_use_every_action(subject, actions):
    used = {step["do"] for seed in range(0, 2_400, 4) for step in subject.steps_of(seed)}
    assert used == {*actions}
    assert subject.steps_of(7) == subject.steps_of(7)


@pytest.mark.parametrize("subject", SUBJECTS.values(), ids=SUBJECTS)
def test_every_mutant_matches_the_source_once(subject):
    for change in (one for mutant in subject.mutants for one in mutant.changes):
        assert (ROOT / change.file).read_text().count(change.old) == 1, change
