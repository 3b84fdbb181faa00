{{- if .Values.podMonitor.tokenSecret }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: { name: {{ quote .Release.Name }}, labels: {{ toJson .Values.podMonitor.labels }} }
spec:
  selector: { matchLabels: {{ include "magnetar.labels" . }} }
  podMetricsEndpoints:
    - port: http
      honorLabels: true # or the pod's namespace replaces Magnetar's in the label `namespace`
      authorization: { credentials: { name: {{ quote .Values.podMonitor.tokenSecret }}, key: token } }
      {{- with .Values.tlsSecret }}
      scheme: https
      tlsConfig:
        ca: { secret: { name: {{ quote . }}, key: ca.crt } }
        serverName: {{ $.Release.Name }}.{{ $.Release.Namespace }}.svc
      {{- end }}
      relabelings: # the job names that the alert rules expect
        - { sourceLabels: [__meta_kubernetes_pod_container_name], targetLabel: job, replacement: "magnetar-${1}s" }
{{- end }}
