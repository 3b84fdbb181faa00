{{- if not .Values.existingSecret }}
{{- $name := include "magnetar.secret" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ include "magnetar.labels" . }}
  annotations: { helm.sh/resource-policy: keep } # like the volumes, so that tokens stay valid
data:
  {{- with lookup "v1" "Secret" .Release.Namespace $name }}
  {{- toYaml .data | nindent 2 }}
  {{- if not (hasKey .data "secrets.key") }}
  secrets.key: {{ randAlphaNum 64 | b64enc }}
  {{- end }}
  {{- else }}
  token.key: {{ randAlphaNum 64 | b64enc }}
  secrets.key: {{ randAlphaNum 64 | b64enc }}
  metadata.login: {{ printf "magnetar:%s" (randAlphaNum 48) | b64enc }}
  {{- end }}
{{- end }}
