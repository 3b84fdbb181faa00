{{- $labels := include "magnetar.labels" (dict "role" "broker" "Release" .Release) }}
apiVersion: v1
kind: Service
metadata: { name: {{ quote .Release.Name }}, labels: {{ $labels }} }
spec:
  selector: {{ $labels }}
  ports: [{ name: grpc, port: 6650 }, { name: http, port: 8080, targetPort: http }{{ with .Values.pulsarPort }}, { name: pulsar, port: {{ . }} }{{ end }}{{ with .Values.kafkaPort }}, { name: kafka, port: {{ . }} }{{ end }}{{ with .Values.amqpPort }}, { name: amqp, port: {{ . }} }{{ end }}{{ with .Values.mqttPort }}, { name: mqtt, port: {{ . }} }{{ end }}{{ with .Values.rocketmqPort }}, { name: rocketmq, port: {{ . }} }{{ end }}]
{{- if .Values.externalAccess.host }}
{{- range until (int .Values.broker.replicas) }}
---
apiVersion: v1
kind: Service
metadata: { name: {{ $.Release.Name }}-external-{{ . }}, labels: {{ $labels }} }
spec:
  type: NodePort
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-broker-{{ . }} }
  ports: [{ name: grpc, port: 6650, nodePort: {{ add $.Values.externalAccess.firstNodePort . }} }]
{{- end }}
{{- end }}
