apiVersion: v2
name: magnetar
description: A Magnetar cluster of brokers, bookies and ZooKeeper
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.27.0-0"
