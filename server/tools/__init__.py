"""What operators' commands do with the metadata and the bookies directly, so that they work while
no broker does: `health`, `fsck` with `orphans`, `decommission` and `ledgers`, over one
`connection`. `log_scan` and `metadata_transfer` work on stopped servers."""
