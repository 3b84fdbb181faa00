"""Administration of topics on brokers: implements the port `broker.administration.interface`.

    AdminService (gRPC) ─▶ RoutedAdministration ─▶ Routing ─▶ LocalAdministration   served here
                                    │                └──────▶ Peers ─▶ the owner's AdminService
                                    └▶ AdministeredCatalog: what needs no owner, but the metadata

Start reading at `routed`; `assembly` puts the parts together. `partitioned_operations` changes all
partitions of a topic or none, with `local_operations` at each owner. None of it knows a protocol:
`AdminService` and `Peers` are in `broker.rpc.administration`.
"""
