"""The operations on this cluster's name and its peers. `tenants` stores and validates them."""

from broker.service.administration.operation import changes, reads
from tenants.clusters import ClusterAdministration


class Clusters(ClusterAdministration):
    """This cluster and the peers that are registered in it."""

    list = reads("cluster.get")(ClusterAdministration.list)
    rename = changes("clusters.change")(ClusterAdministration.rename)
    create = changes("clusters.change")(ClusterAdministration.create)
    update = changes("clusters.change")(ClusterAdministration.update)
    delete = changes("clusters.change")(ClusterAdministration.delete)
