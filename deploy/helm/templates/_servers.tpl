{{/* The objects of one role. The caller continues the pod's spec with its containers. */}}
{{- define "magnetar.statefulSet" -}}
{{- $own := index .Values .role }}
{{- $name := include "magnetar.name" . }}
{{- $labels := include "magnetar.labels" . -}}
apiVersion: v1
kind: Service
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  clusterIP: None
  publishNotReadyAddresses: true # servers must reach each other to become ready, and while they stop
  selector: {{ $labels }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  maxUnavailable: 1
  selector: { matchLabels: {{ $labels }} }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  serviceName: {{ $name }}
  replicas: {{ $own.replicas }}
  podManagementPolicy: Parallel
  minReadySeconds: 30 # DNS caches must learn a pod's new address before the next pod restarts
  selector: { matchLabels: {{ $labels }} }
  {{- with $own.storage }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ quote .size }} } }
        {{- with .className }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- end }}
  template:
    metadata: { labels: {{ $labels }} }
    spec:
      enableServiceLinks: false # their variables, such as MAGNETAR_BROKER_PORT, would set options
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      imagePullSecrets: [{{ range .Values.image.pullSecrets }}{ name: {{ quote . }} }, {{ end }}]
      nodeSelector: {{ toJson $own.nodeSelector }}
      tolerations: {{ toJson $own.tolerations }}
      affinity:
        podAntiAffinity:
          {{- $term := printf "{ topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: %s } }" $labels }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, podAffinityTerm: {{ $term }} }]
          {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: secrets, secret: { secretName: {{ include "magnetar.secret" . | quote }} } }
        {{- if and .Values.tlsSecret (ne .role "zookeeper") }}
        - { name: tls, secret: { secretName: {{ quote .Values.tlsSecret }} } }
        {{- end }}
{{- end }}

{{/* What every container has. The caller may continue `env`. */}}
{{- define "magnetar.container" -}}
{{- $own := index .Values .role }}
{{- $image := ternary "magnetar-zookeeper" "magnetar" (eq .role "zookeeper") -}}
image: "{{ with .Values.image.registry }}{{ trimSuffix "/" . }}/{{ end }}{{ $image }}:{{ .Values.image.tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{ toJson $own.resources }}
securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
volumeMounts:
  - { name: tmp, mountPath: /tmp }
  - { name: secrets, mountPath: /secrets, readOnly: true }
  {{- if and .Values.tlsSecret (ne .role "zookeeper") }}
  - { name: tls, mountPath: /tls, readOnly: true }
  {{- end }}
  {{- if $own.storage }}
  - { name: data, mountPath: /data }
  {{- end }}
env:
  - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
  - { name: MAGNETAR_METADATA, value: "zk://{{ include "magnetar.zookeepers" . | replace " " ":2181," }}:2181/magnetar" }
{{- end }}

{{/* Waits for ZooKeeper. It changes nothing in a cluster that exists. */}}
{{- define "magnetar.initialize" -}}
- name: initialize
  command: [sh, -c, "until magnetar cluster init --metadata-credentials=/secrets/metadata.login; do sleep 2; done"]
  {{- include "magnetar.container" . | nindent 2 }}
{{- end }}

{{/* What the containers of bookies and brokers share. The caller may continue `env`. */}}
{{- define "magnetar.node" -}}
args:
  - {{ .role }}
  - --id=$(POD)
  - --host=0.0.0.0
  - --http-port=8000
  - --advertised=$(POD).{{ include "magnetar.domain" . }}
  - --access-control=enforce
  - --superuser=admin
  - --token-key=/secrets/token.key
  - --metadata-credentials=/secrets/metadata.login
  {{- if .Values.tlsSecret }}
  - --tls-certificate=/tls/tls.crt
  - --tls-key=/tls/tls.key
  - --tls-trust-certs=/tls/ca.crt
  {{- end }}
  {{- range (index .Values .role).options }}
  - {{ quote . }}
  {{- end }}
livenessProbe: { httpGet: { path: /healthz, port: 8000 }, timeoutSeconds: 5, failureThreshold: 12 }
readinessProbe: { httpGet: { path: /readyz, port: 8000 }, timeoutSeconds: 5, periodSeconds: 5 }
{{ include "magnetar.container" . }}
{{- end }}
