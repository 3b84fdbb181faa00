"""What operators' commands do with the metadata and the bookies directly, so that they work while
no broker does: `health`, `fsck` and `decommission`, over one `connection`."""
