"""Whole runs of the chaos suite, through its command."""

import os
import re
import subprocess
import sys
from xml.etree import ElementTree

import pytest

from server.local.commands import ROOT
from tests.chaos.scenarios import RELEASE
from tests.deploy.project import engine_problem
from tests.programs import MISSING, needs
from tests.releases import skip_without_git
from tests.zookeeper_server import missing_for_zookeeper

pytestmark = [
    pytest.mark.skipif(bool(missing_for_zookeeper()), reason=f"{MISSING}ZooKeeper"),
    pytest.mark.timeout(600),
]


def chaos(folder, *options):
    return subprocess.run(
        [sys.executable, "-m", "tests.chaos", f"--folder={folder}", *options],
        cwd=ROOT,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )


@pytest.mark.extended
def test_a_short_round_kills_an_owner_and_two_bookies(tmp_path):
    done = chaos(tmp_path, "--form=loopback", "--scenario=1,3")

    assert done.returncode == 0, done.stdout
    [folder] = tmp_path.iterdir()
    assert "2 scenarios with 3 faults" in (folder / "report.html").read_text()
    assert len(ElementTree.parse(folder / "chart.svg").findall("{*}polyline")) == 4


@pytest.mark.slow
def test_a_run_in_which_one_message_is_dropped_fails(tmp_path):
    done = chaos(tmp_path, "--form=loopback", "--scenario=drop")

    assert done.returncode == 1
    assert "lost: delayed: dropped 0\nunseen: delayed: dropped 0 by site-1\nFAILED" in done.stdout


@pytest.mark.slow
def test_a_run_in_which_one_message_misses_the_other_site_fails(tmp_path):
    done = chaos(tmp_path, "--form=loopback", "--scenario=drop-copy")

    assert done.returncode == 1
    assert len(re.findall(r"lost at site-\d: ordered: dropped 0", done.stdout)) == 1, done.stdout


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.timeout(3_600)
def test_all_scenarios_pass_as_processes(tmp_path):
    skip_without_git(RELEASE)

    done = chaos(tmp_path, "--form=processes")

    if done.stdout.startswith("cannot create namespaces"):
        pytest.skip(done.stdout)
    assert done.returncode == 0, done.stdout


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.timeout(3_600)
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@needs("nft")
@pytest.mark.parametrize(
    "scenarios", [pytest.param("1", marks=pytest.mark.compose), "2,3,4,5,6,7,8,9,13,15,16,20"]
)
def test_the_scenarios_pass_in_containers(tmp_path, scenarios):
    if problem := engine_problem():
        pytest.skip(problem)

    done = chaos(tmp_path, "--form=compose", f"--scenario={scenarios}")

    assert done.returncode == 0, done.stdout
