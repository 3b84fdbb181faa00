"""The header with which a client names the cluster that a call is meant for."""

from typing import Final

CLUSTER_ID_HEADER: Final = "magnetar-cluster-id"
