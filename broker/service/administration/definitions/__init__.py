"""Imports and exports RabbitMQ's definitions, for the SDK and for the management API.

- `values`: what a document defines, and the names of virtual hosts
- `reader`: converts a document to those values, and lists what it leaves out
- `services`: the parts of a broker that the next modules use
- `effects`: describes what an import does to existing messages and roles
- `plan`: checks them against the cluster, and lists the changes that they need
- `importer`: makes those changes
- `exporter`: writes a document
"""
