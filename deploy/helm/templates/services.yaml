{{- $labels := include "magnetar.labels" (dict "role" "broker" "Release" .Release) }}
{{- $protocols := include "magnetar.protocols" . | fromJsonArray }}
apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ $labels }}
  {{- with (.Values.service).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- with (.Values.service).type }}
  type: {{ . }}
  {{- end }}
  {{- with (.Values.service).loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{ $labels }}
  ports: [{ name: grpc, port: 6650 }, { name: http, port: 8080, targetPort: http }{{ range $protocols }}, { name: {{ .name }}, port: {{ .port }} }{{ end }}]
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
  ports:
    - { name: grpc, port: 6650, nodePort: {{ add $.Values.externalAccess.firstNodePort . }} }
    {{- $number := . }}
    {{- range $protocols }}
    {{- if .external }}
    - { name: {{ .name }}, port: {{ .external }}, nodePort: {{ add .first $number }} }
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
