{{- with dict "role" "bookie" "Release" .Release "Values" .Values "Chart" .Chart }}
{{ include "magnetar.statefulSet" . }}
{{- end }}

{{- define "magnetar.bookieContainers" }}
      initContainers: {{- include "magnetar.initialize" . | nindent 8 }}
      containers:
        - name: bookie
          ports: [{ name: data, containerPort: 3181 }, { name: http, containerPort: 8000 }]
          command:
            - sh
            - -c
            - |
              [ "$POD" != "$LOST_POD" ] || set -- "$@" --accept-loss
              exec magnetar "$@" --data=/data/bookie
            - sh
          {{- include "magnetar.node" . | nindent 10 }}
            - name: LOST_POD
              valueFrom: { configMapKeyRef: { name: {{ .Release.Name }}-accept-loss, key: pod, optional: true } }
{{- end }}
