"""What a broker keeps in memory for the console, `magnetar doctor` and the metrics.

Nothing here loads a topic or changes the cluster.

- `inventory`: follows the records of this broker's share of all topics, loaded or not
- `usage`: one row of figures for each topic
- `history`: the broker's rates, latency, backlog and storage over the last hour
- `departures`: the brokers that have disappeared
- `ledger_census`: counts the ledgers that lack copies, and those on each bookie
"""
