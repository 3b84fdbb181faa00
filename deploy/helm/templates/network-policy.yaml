{{- if .Values.networkPolicy }}
{{- $labels := include "magnetar.labels" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: {{ quote .Release.Name }}, labels: {{ $labels }} }
spec:
  podSelector: { matchLabels: {{ $labels }} }
  policyTypes: [Ingress]
  ingress:
    - from: [{ podSelector: { matchLabels: {{ $labels }} } }]
    - ports: [{ port: 6650 }, { port: 8000 }{{ with .Values.pulsarPort }}, { port: {{ . }} }{{ end }}{{ with .Values.kafkaPort }}, { port: {{ . }} }{{ end }}{{ with .Values.amqpPort }}, { port: {{ . }} }{{ end }}{{ with .Values.mqttPort }}, { port: {{ . }} }{{ end }}{{ with .Values.rocketmqPort }}, { port: {{ . }} }{{ end }}]
{{- end }}
