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
    - ports: [{ port: 6650 }, { port: 8000 }{{ range include "magnetar.protocols" . | fromJsonArray }}, { port: {{ .port }} }{{ if and .listener .external }}, { port: {{ .external }} }{{ end }}{{ end }}]
{{- end }}
