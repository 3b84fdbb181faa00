{{- if (.Values.restore).enabled }}
{{- if int .Values.broker.replicas }}
{{- fail "a restore needs a cluster without brokers; set broker.replicas=0 until its job is complete" }}
{{- end }}
{{- $own := dict "role" "restore" "Release" .Release "Values" .Values }}
{{- $broker := dict "role" "broker" "Release" .Release "Values" .Values "Chart" .Chart }}
{{- $variables := dict }}
{{- range (include "magnetar.stores" $broker | fromJson).env }}
{{- $_ := set $variables .name .value }}
{{- end }}
{{- $store := $variables.MAGNETAR_BACKUP_STORE | default $variables.MAGNETAR_OBJECT_STORE }}
# The pod has the brokers' stores, volumes and service account. It is retried until the bookies run.
apiVersion: batch/v1
kind: Job
metadata: { name: {{ include "magnetar.name" $own }}, labels: {{ include "magnetar.labels" $own }} }
spec:
  backoffLimit: 8
  template:
    metadata:
      labels: {{ merge (include "magnetar.labels" $own | fromYaml) (.Values.broker.podLabels | default dict) | toJson }}
      {{- with .Values.broker.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      restartPolicy: Never
      {{- include "magnetar.pod" $broker }}
      initContainers: {{- include "magnetar.initialize" $broker | nindent 8 }}
      containers:
        - name: restore
          args:
            - restore
            - {{ required "a restore needs backupStore or objectStore" $store | quote }}
            {{- with .Values.restore.backup }}
            - {{ quote . }}
            {{- end }}
            - --metadata-credentials=/secrets/metadata.login
            {{- if .Values.tlsSecret }}
            - --tls-certificate=/tls/tls.crt
            - --tls-key=/tls/tls.key
            - --tls-trust-certs=/tls/ca.crt
            {{- end }}
            {{- range .Values.restore.options }}
            - {{ quote . }}
            {{- end }}
          {{- include "magnetar.container" $broker | nindent 10 }}
{{- end }}
