"""Former faults that the differential test must find, each as replacements of source text."""

from tests.differential.subject import WAITING, mutant

HANDLER = "broker/protocols/kafka"


MUTANTS = (
    mutant(
        "min_compaction_lag_refused",
        "`min.compaction.lag.ms` must be 0",
        f"{HANDLER}/configs.py",
        "if max_ms < min_ms:",
        "if min_ms:",
    ),
    mutant(
        "booleans_in_lower_case",
        "`False` is refused as a value",
        f"{HANDLER}/config_values.py",
        'if text.lower() in ("true"',
        'if text in ("true"',
    ),
    mutant(
        "timestamp_limits_ignored",
        "`message.timestamp.after.max.ms` has no effect",
        f"{HANDLER}/configs.py",
        'limit("message.timestamp.after.max.ms"),',
        "None,",
    ),
    mutant(
        "size_limit_empties_partition",
        "`retention.bytes` deletes the ledgers that fill the limit",
        "broker/topic/retention/retention.py",
        "UNLIMITED < policies.retention_bytes <= later_bytes",
        "UNLIMITED < policies.retention_bytes < later_bytes + log.bytes_of(info)",
        WAITING,
    ),
    mutant(
        "compacted_records_do_not_expire",
        "`compact,delete` keeps records beyond their retention",
        "tenants/kafka_cleanup.py",
        'if "delete" in cleanup:',
        'if cleanup == "delete":',
        WAITING,
    ),
    mutant(
        "compaction_drops_append_time",
        "compaction turns LogAppendTime into CreateTime",
        f"{HANDLER}/outbound.py",
        "kafka.LOG_APPEND_TIME * is_appended",
        "0",
        WAITING,
    ),
)
