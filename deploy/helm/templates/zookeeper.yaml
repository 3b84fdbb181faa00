{{- with dict "role" "zookeeper" "Release" .Release "Values" .Values "Chart" .Chart }}
{{ include "magnetar.statefulSet" . }}
{{- end }}

{{- define "magnetar.zookeeperContainers" }}
      containers:
        - name: zookeeper
          ports: [{ name: client, containerPort: 2181 }]
          command: [start-zookeeper]
          {{- $check := dict "exec" (dict "command" (list "bash" "-c" (include "magnetar.zookeeperAlive" .))) }}
          {{- include "magnetar.liveness" (dict "own" .Values.zookeeper "check" $check) | nindent 10 }}
          readinessProbe: { exec: { command: [probe, zookeeper] }, timeoutSeconds: 10, {{ include "magnetar.readiness" . }} }
          {{- include "magnetar.container" . | nindent 10 }}
            - { name: ZOOKEEPER_SERVERS, value: {{ include "magnetar.zookeepers" . | quote }} }
            - { name: ZOOKEEPER_HOST, value: "$(POD).{{ include "magnetar.domain" . }}" }
            - { name: ZOOKEEPER_LOGIN, value: /secrets/metadata.login }
{{- end }}
