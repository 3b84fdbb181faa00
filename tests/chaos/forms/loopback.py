"""Processes on 127.0.0.1. This form needs no privileges, and only has signals and files."""

from functools import partial

from tests.chaos.cluster import Feature
from tests.chaos.forms.local.cluster import local_clusters, prepare_environment
from tests.chaos.forms.local.node import LocalNode

FEATURES = Feature.NONE
prepare = prepare_environment
clusters = partial(local_clusters, LocalNode)
