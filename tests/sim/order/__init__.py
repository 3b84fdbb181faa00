"""The workload in which the SDK's own consumers and handlers fail messages on slow links."""
