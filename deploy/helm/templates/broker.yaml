{{- with dict "role" "broker" "Release" .Release "Values" .Values "Chart" .Chart }}
{{- if (.Values.brokerServiceAccount).annotations }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "magnetar.serviceAccount" . | quote }}
  labels: {{ include "magnetar.labels" . }}
  annotations: {{ toJson .Values.brokerServiceAccount.annotations }}
---
{{- end }}
{{ include "magnetar.statefulSet" . }}
{{- end }}

{{- define "magnetar.brokerContainers" }}
{{- $protocols := include "magnetar.protocols" . | fromJsonArray }}
      initContainers: {{- include "magnetar.initialize" . | nindent 8 }}
      containers:
        - name: broker
          ports: [{ name: grpc, containerPort: 6650 }, { name: http, containerPort: 8000 }{{ range $protocols }}, { name: {{ .name }}, containerPort: {{ .port }} }{{ end }}]
          {{- with .Values.externalAccess }}
          {{- if or .host .protocols }}
          {{- $host := .host | default "127.0.0.1" }}
          command:
            - sh
            - -c
            - >-
              exec magnetar "$@"
              {{- if .host }}
              "--listener=external={{ .host }}:$$(({{ .firstNodePort }} + ${POD##*-}))"
              {{- end }}
              {{- range $protocols }}
              {{- if and .listener .external }}
              "--{{ .name }}-listener=external={{ $host }}:$$(({{ .first }} + ${POD##*-}))@{{ .external }}"
              {{- end }}
              {{- end }}
            - sh
          {{- end }}
          {{- end }}
          {{- include "magnetar.node" . | nindent 10 }}
{{- end }}
