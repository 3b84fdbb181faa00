"""What tests of all packages share: one way to wait, and one builder of clusters."""
