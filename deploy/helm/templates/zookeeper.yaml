{{- with dict "role" "zookeeper" "Release" .Release "Values" .Values }}
{{ include "magnetar.statefulSet" . }}
      containers:
        - name: zookeeper
          ports: [{ name: client, containerPort: 2181 }]
          readinessProbe: { exec: { command: [probe, zookeeper] }, timeoutSeconds: 10, periodSeconds: 5 }
          {{- include "magnetar.container" . | nindent 10 }}
            - { name: ZOOKEEPER_SERVERS, value: {{ include "magnetar.zookeepers" . | quote }} }
            - { name: ZOOKEEPER_HOST, value: "$(POD).{{ include "magnetar.domain" . }}" }
            - { name: ZOOKEEPER_LOGIN, value: /secrets/metadata.login }
{{- end }}
