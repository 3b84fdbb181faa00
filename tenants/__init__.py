"""Tenants, their namespaces, and the policies of topics.

No policy value outside its limits is stored. If one is found in the metadata, the error names the
setting. Start reading at `policies`, the table of settings with their defaults and limits.
`resolver` combines the policies of cluster, namespace and topic, and `administration` changes them.
"""
