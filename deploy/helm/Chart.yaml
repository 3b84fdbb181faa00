apiVersion: v2
name: magnetar
description: A Magnetar cluster of brokers, bookies and ZooKeeper
version: 0.8.0-dev.0
appVersion: 0.8.0.dev0
kubeVersion: ">=1.27.0-0"
