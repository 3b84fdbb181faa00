"""Connections to brokers: topic lookups, streams, retries and reconnection.

- `service_url`: parses `magnetar://` URLs.
- `connection`: finds the owner of a topic and opens streams to it.
- `lookup_calls`: sends concurrent lookups to a broker in one call.
- `stream`: a stream of frames, and the translation of gRPC's errors.
- `failure_texts`: puts gRPC's connection errors into plain words.
- `multiplexing`: lets the producers and consumers of one broker share a gRPC call.
- `channels`: the pool of gRPC channels.
- `trust`: certificate authorities and the client certificate.
- `attempts`: retries an operation until its deadline.
- `backoff`: the delays between attempts.
- `owner_calls`: single requests to the owner of a topic.
- `own_broker`: the interface through which a client inside a broker calls that broker.
- `kept_link`: reconnects a producer or consumer when its stream is lost.
- `keep_alive`: keeps streams active and detects a hung broker.
- `reply_timeout`: a timeout that a slow link pauses.
- `site_brokers`: the addresses of one site's brokers, and their failures.
- `known_brokers`: learns of other brokers, and chooses one when those in the service URL fail.
- `relayed_owners`: remembers the brokers that are reachable only through another broker.
- `topic_watch`: watches topics being created, deleted and given more partitions.
- `renewals`: renews the credentials of open streams.
- `credential_retries`: decides how long to wait for valid credentials.
- `site_choice`: chooses a cluster for each namespace, if the service URL lists several.
- `sites`: routes lookups and streams to the chosen cluster.
"""
