"""Tenants, their namespaces, their permissions, and the policies of topics.

Policies are validated before they are stored, and again when they are read.

Modules, in reading order:

- `policies`: the table of policies, with their defaults and limits
- `resolver`: combines the policies of cluster, namespace and topic
- `policy_view`: shows the stored and effective policies
- `administration`: changes tenants, namespaces and policies
- `permissions`, `roles`: changes grants and tenant administrators
- `grants`: caches grants and revoked tokens for access control
- `record_cache`: a cache of metadata records that watches keep current
- `clusters`: this cluster's name and its peers
- `shared_settings`: merges settings with those of peer clusters
- `members`: lists the brokers and bookies
- `topic_settings`: removes the policies and grants of a deleted topic
- `global_order`: checks that a totally ordered topic has one partition
- `errors`: the errors of this package
"""
