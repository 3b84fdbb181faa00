"""Clusters of real processes on the loopback interface.

Modules, in reading order:

- `commands`: the command line of each server
- `cluster`: the cluster of `magnetar local`, whose servers outlive the command
- `layout`: its servers, their ports and its quorums
- `folder`: the folder that has its layout, data and logs
- `detached`, `hold_pid_file`: processes that a later command can find and stop
- `records`: writes a cluster's name and peers to its metadata
- `process_cluster`: the cluster of the demo, benchmarks and tests, which ends with its program
- `processes`, `die_with_parent`: child processes that end with their parent
- `zookeeper`: finds Java and ZooKeeper's jars, and configures one server
- `download`: downloads the jars in `jars.txt`
- `ports`: finds free ports
- `owner`: looks up a topic's owner
"""
