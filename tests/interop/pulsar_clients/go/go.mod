module features

go 1.24.0

require github.com/apache/pulsar-client-go v0.20.0
