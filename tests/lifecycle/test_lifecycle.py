"""A few seeds of the lifecycle model test, and a check that its mutants still fit the code."""

import pytest

from tests.lifecycle.mutant_catalog import CATALOG
from tests.lifecycle.runner import run_seed
from tests.lifecycle.steps import STEPS
from tests.sim.mutants import ROOT

SEEDS = (1, *(pytest.param(seed, marks=pytest.mark.extended) for seed in (5, 6, 7)))
"""Two on one site, and two on two."""


@pytest.mark.timeout(600)  # a violation is reported only after its timeout
@pytest.mark.parametrize("seed", SEEDS)
async def test_no_message_is_lost_or_buried(seed):
    outcome = await run_seed(seed, steps=40)

    assert not outcome.failure, outcome.report()


@pytest.mark.parametrize("mutant", CATALOG, ids=lambda mutant: mutant.name)
def test_the_text_that_a_mutant_replaces_occurs_once(mutant):
    assert {(ROOT / one.file).read_text().count(one.old) for one in mutant.changes} == {1}


def test_the_steps_that_mutants_need_exist():
    assert {name for mutant in CATALOG for name in mutant.steps} <= STEPS.keys()
