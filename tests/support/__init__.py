"""What tests of all packages share: waiting, building clusters, and reading findings."""
