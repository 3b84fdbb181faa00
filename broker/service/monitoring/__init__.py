"""What a broker keeps in memory for the console, `magnetar doctor` and the metrics.

Only `orphans` loads topics. Only `tenant_usage` and `server_events` write to the metadata.

- `inventory`: follows the records of this broker's share of all topics, loaded or not
- `orphans`: has those loaded again whose owner died, and with it their figures
- `stored_states`: reads what features have stored in the unloaded ones
- `usage`: one row of figures for each topic
- `lags`: the lag of each subscription and group, and the ages of their backlogs
- `tenant_usage`: the usage of tenants with limits, and each broker's share of their rates
- `history`: the broker's rates, latency, backlog and storage over the last hour
- `topic_history`: the same hour for each topic, subscription and group
- `topic_samples`: adds up these histories over partitions and brokers
- `departures`: the brokers that have disappeared
- `server_events`: records the brokers and bookies that join and leave
- `ledger_census`: counts the ledgers that lack copies, and those on each bookie
"""
