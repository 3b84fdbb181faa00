apiVersion: 1
providers:
  - { name: Magnetar, folder: Magnetar, type: file, options: { path: /dashboards } }
