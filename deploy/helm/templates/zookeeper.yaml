{{- with dict "role" "zookeeper" "Release" .Release "Values" .Values "Chart" .Chart }}
{{ include "magnetar.statefulSet" . }}
      containers:
        - name: zookeeper
          ports: [{ name: client, containerPort: 2181 }]
          readinessProbe: { exec: { command: [probe, zookeeper] }, timeoutSeconds: 10, {{ include "magnetar.readiness" . }} }
          {{- include "magnetar.container" . | nindent 10 }}
            - { name: ZOOKEEPER_SERVERS, value: {{ include "magnetar.zookeepers" . | quote }} }
            - { name: ZOOKEEPER_HOST, value: "$(POD).{{ include "magnetar.domain" . }}" }
            - { name: ZOOKEEPER_LOGIN, value: /secrets/metadata.login }
{{- end }}
