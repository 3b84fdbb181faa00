# Alert rules for Prometheus. `page` names the section that says what to do.
groups:
  - name: magnetar
    rules:
      - alert: MagnetarProcessDown
        expr: up{job=~"magnetar-.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          page: docs/operating/troubleshooting.md#a-process-is-down

      # With discovery by DNS or by pod, a process that is gone has no target, and so no `up`.
      - alert: MagnetarNoBrokers
        expr: absent(up{job="magnetar-brokers"} == 1)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No broker is responding
          page: docs/operating/troubleshooting.md#a-process-is-down

      # This does not select by job, because `magnetar standalone` reports its bookie in the brokers' job.
      - alert: MagnetarNoBookies
        expr: absent(magnetar_bookie_read_only)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No bookie is serving
          page: docs/operating/troubleshooting.md#a-process-is-down

      # 3 is the default number of copies.
      - alert: MagnetarTooFewBookies
        expr: sum(up{job="magnetar-bookies"}) < 3
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Too few bookies for three copies of each message (responding: {{ $value }})"
          page: docs/operating/troubleshooting.md#a-process-is-down

      # The median ignores the moments in which a process has both an old and a new address.
      - alert: MagnetarProcessMissing
        expr: >-
          count by (job) (up{job=~"magnetar-.*"})
          < quantile_over_time(0.5, count by (job) (up{job=~"magnetar-.*"})[2h:1m])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has fewer targets than before (now: {{ $value }})"
          page: docs/operating/troubleshooting.md#a-process-is-down

      - alert: MagnetarBrokerNotServing
        expr: magnetar_broker_serving == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Broker {{ $labels.instance }} runs but serves no clients"
          page: docs/operating/troubleshooting.md#a-broker-is-not-ready

      - alert: MagnetarCannotStoreMessages
        expr: magnetar_broker_blocked_topics + magnetar_broker_blocked_schedules > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Broker {{ $labels.instance }} cannot store messages (topics: {{ $value }})"
          page: docs/operating/troubleshooting.md#producers-time-out

      - alert: MagnetarBookieReadOnly
        expr: magnetar_bookie_read_only == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Bookie {{ $labels.instance }} is read-only"
          page: docs/operating/troubleshooting.md#a-disk-is-full

      - alert: MagnetarDiskFillsUp
        expr: predict_linear(magnetar_bookie_free_bytes[6h], 24 * 3600) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk of bookie {{ $labels.instance }} will be full within a day"
          page: docs/operating/troubleshooting.md#a-disk-is-full

      - alert: MagnetarBookieLostData
        expr: magnetar_bookie_limbo == 1
        labels: { severity: critical }
        annotations:
          summary: "Bookie {{ $labels.instance }} has lost data"
          page: docs/operating/troubleshooting.md#a-bookie-has-lost-data

      - alert: MagnetarCopiesMissing
        expr: sum(magnetar_bookie_under_replicated_ledgers) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} ledgers have too few copies"
          page: docs/operating/scaling.md#check-a-cluster

      - alert: MagnetarDamagedEntries
        expr: increase(magnetar_bookie_corrupt_reads_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Bookie {{ $labels.instance }} read damaged entries: its disk may be failing"
          page: docs/operating/troubleshooting.md#entries-are-damaged

      - alert: MagnetarProducersHeldBack
        expr: magnetar_broker_held_topics + magnetar_broker_schedule_held_topics > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Producers of {{ $labels.instance }} wait because of a quota (topics: {{ $value }})"
          page: docs/operating/troubleshooting.md#producers-time-out

      - alert: MagnetarBacklogWithoutConsumers
        expr: sum by (namespace) (magnetar_topic_backlog_without_consumers_messages) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} messages in {{ $labels.namespace }} wait for subscriptions without a consumer"
          page: docs/operating/troubleshooting.md#messages-do-not-arrive

      - alert: MagnetarGroupStopped
        expr: sum by (namespace) (magnetar_backlog_without_consumers_messages{kind="group"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} messages in {{ $labels.namespace }} wait for Kafka groups that do not commit"
          page: docs/operating/troubleshooting.md#messages-do-not-arrive

      # Devices are often offline for long, so only the size of their backlog counts.
      - alert: MagnetarMqttBacklog
        expr: sum by (namespace) (magnetar_backlog_messages{kind="mqtt_session"}) > 1000000
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} messages in {{ $labels.namespace }} wait for MQTT sessions"
          page: docs/operating/troubleshooting.md#messages-do-not-arrive

      - alert: MagnetarDeadLettersStuck
        expr: magnetar_broker_forward_problems > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Failed messages on {{ $labels.instance }} cannot reach their dead-letter topic"
          page: docs/operating/troubleshooting.md#dead-letters-do-not-arrive

      - alert: MagnetarDeadLettersWaiting
        expr: sum by (namespace) (magnetar_topic_dead_letter_messages) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} dead letters in {{ $labels.namespace }} wait for a redrive"
          page: docs/operating/troubleshooting.md#dead-letters-wait

      - alert: MagnetarOffloadingFails
        expr: magnetar_broker_offload_failing_topics > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.instance }} cannot offload, so the bookies keep the messages (topics: {{ $value }})"
          page: docs/operating/troubleshooting.md#the-object-store-fails

      - alert: MagnetarOffloadedUnreadable
        expr: magnetar_broker_offload_unreadable_topics > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Broker {{ $labels.instance }} cannot read offloaded messages (topics: {{ $value }})"
          page: docs/operating/troubleshooting.md#the-object-store-fails

      - alert: MagnetarPublishingSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(magnetar_topic_publish_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Broker {{ $labels.instance }} needs more than a second to store some messages"
          page: docs/operating/troubleshooting.md#publishing-is-slow

      - alert: MagnetarBackupFailed
        expr: max by (job) (magnetar_broker_backup_failed) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The last backup has failed, lacks ledgers, or could not delete older ones"
          page: docs/operating/troubleshooting.md#a-backup-fails

      - alert: MagnetarBackupOld
        expr: time() - (max by (job) (magnetar_broker_backup_moment_timestamp_seconds) != 0) > 2 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The last complete backup is {{ $value | humanizeDuration }} old"
          page: docs/operating/troubleshooting.md#a-backup-fails

      - alert: MagnetarDiskSlow
        expr: histogram_quantile(0.99, rate(magnetar_bookie_fsync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of bookie {{ $labels.instance }} needs more than 500 ms for some writes"
          page: docs/operating/troubleshooting.md#publishing-is-slow

      - alert: MagnetarServerStalling
        expr: magnetar_event_loop_longest_turn_seconds > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} serves nobody for up to {{ $value }} s at a time"
          page: docs/operating/troubleshooting.md#publishing-is-slow

      - alert: MagnetarRateLimitReached
        expr: sum by (namespace) (magnetar_topic_throttled_producers + magnetar_topic_throttled_subscriptions) > 0
        for: 30m
        labels: { severity: info }
        annotations:
          summary: "A rate limit slows down clients of {{ $labels.namespace }}"
          page: docs/reference/policies.md#rates

      - alert: MagnetarPeerDisconnected
        expr: sum by (peer) (magnetar_replication_disconnected_topics) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} topics cannot replicate to {{ $labels.peer }}"
          page: docs/operating/troubleshooting.md#replication-lags

      - alert: MagnetarReplicationLags
        expr: max by (namespace, peer) (magnetar_replication_backlog_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} lacks the last {{ $value }} s of {{ $labels.namespace }}"
          page: docs/operating/troubleshooting.md#replication-lags

      # `increase` misses a series whose first sample already has drops.
      - alert: MagnetarReplicationDropsMessages
        expr: >-
          increase(magnetar_replication_discarded_messages_total[10m]) > 0
          or (magnetar_replication_discarded_messages_total > 0
          unless last_over_time(magnetar_replication_discarded_messages_total[1d] offset 10m) > 0)
        labels: { severity: critical }
        annotations:
          summary: "Messages of {{ $labels.namespace }} were removed before {{ $labels.peer }} got them"
          page: docs/operating/troubleshooting.md#replication-lags

      # The average also finds a process that is killed again after each restart.
      - alert: MagnetarWorkerProcessDown
        expr: avg_over_time(magnetar_worker_process_up[2m]) < 0.75
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "Process {{ $labels.process }} of {{ $labels.instance }} is dead or blocked"
          page: docs/operating/workers.md#watch

      - alert: MagnetarWorkerStuck
        expr: magnetar_worker_stuck_calls > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "A call of {{ $labels.handler }} at {{ $labels.instance }} does not return"
          page: docs/operating/workers.md#watch

      - alert: MagnetarWorkerDisconnected
        expr: magnetar_worker_connected == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.handler }} at {{ $labels.instance }} is not connected"
          page: docs/operating/workers.md#watch

      - alert: MagnetarWorkerFailing
        expr: >-
          sum by (job, handler, subscription) (rate(magnetar_worker_failed_total[5m]))
          > 0.1 * sum by (job, handler, subscription) (rate(magnetar_worker_call_duration_seconds_count[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than a tenth of the calls of {{ $labels.handler }} fail"
          page: docs/operating/workers.md#watch
