"""The other clusters: `directory` knows them, `links` connects to them, and `sharing` keeps their
tenants, namespaces and policies alike."""
