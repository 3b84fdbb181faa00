"""The cluster as a whole.

- `operations`: the brokers and bookies
- `view`: lists all topics with their figures, and the cluster's last hour
- `inspection`, `local_inspection`: what each broker contributes to that, and to searches and traces
- `events`: lists the history of events
"""
