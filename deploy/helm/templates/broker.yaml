{{- with dict "role" "broker" "Release" .Release "Values" .Values "Chart" .Chart }}
{{ include "magnetar.statefulSet" . }}
      initContainers: {{- include "magnetar.initialize" . | nindent 8 }}
      containers:
        - name: broker
          ports: [{ name: grpc, containerPort: 6650 }, { name: http, containerPort: 8000 }{{ with .Values.pulsarPort }}, { name: pulsar, containerPort: {{ . }} }{{ end }}{{ with .Values.kafkaPort }}, { name: kafka, containerPort: {{ . }} }{{ end }}{{ with .Values.amqpPort }}, { name: amqp, containerPort: {{ . }} }{{ end }}{{ with .Values.mqttPort }}, { name: mqtt, containerPort: {{ . }} }{{ end }}{{ with .Values.rocketmqPort }}, { name: rocketmq, containerPort: {{ . }} }{{ end }}]
          {{- with .Values.externalAccess }}
          {{- if .host }}
          command:
            - sh
            - -c
            - exec magnetar "$@" "--listener=external={{ .host }}:$$(({{ .firstNodePort }} + ${POD##*-}))"
            - sh
          {{- end }}
          {{- end }}
          {{- include "magnetar.node" . | nindent 10 }}
{{- end }}
