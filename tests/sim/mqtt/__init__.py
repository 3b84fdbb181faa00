"""The workload of MQTT sessions."""
