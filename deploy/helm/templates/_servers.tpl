{{/* The objects of one role. Its file defines its containers. */}}
{{- define "magnetar.statefulSet" -}}
{{- $own := index .Values .role }}
{{- $name := include "magnetar.name" . }}
{{- $labels := include "magnetar.labels" . }}
{{- include "magnetar.checkUpgrade" . -}}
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
  unhealthyPodEvictionPolicy: {{ .Values.unhealthyPodEvictionPolicy | default "AlwaysAllow" }}
  selector: { matchLabels: {{ $labels }} }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
  annotations: { magnetar/pod-checksum: {{ include "magnetar.podTemplate" . | sha256sum | quote }} }
spec:
  serviceName: {{ $name }}
  replicas: {{ include "magnetar.replicas" . }}
  podManagementPolicy: Parallel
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
    {{- include "magnetar.podTemplate" . }}
{{- end }}

{{- define "magnetar.podTemplate" }}
{{- $own := index .Values .role }}
{{- $labels := include "magnetar.labels" . }}
    metadata:
      labels: {{ merge (fromYaml $labels) ($own.podLabels | default dict) | toJson }}
      {{- with $own.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "magnetar.pod" . }}
      {{- include (printf "magnetar.%sContainers" .role) . }}
{{- end }}

{{/*
With `keepScale`, repeats the running number, which does not conflict with whoever has set it.
Leaving the field out instead would reset it to 1 while Helm is its only owner.
*/}}
{{- define "magnetar.replicas" -}}
{{- $own := index .Values .role }}
{{- if and $own.keepScale .Values.externalAccess.host }}
{{- fail "broker.keepScale would leave added brokers without node ports; turn it off, or remove externalAccess.host" }}
{{- else if and $own.keepScale $own.replicas }}
{{- lookup "apps/v1" "StatefulSet" .Release.Namespace (include "magnetar.name" .) | dig "spec" "replicas" 0 | default $own.replicas }}
{{- else }}
{{- $own.replicas }}
{{- end }}
{{- end }}

{{/* The fields of a pod's spec other than its containers, indented for a pod template. */}}
{{- define "magnetar.pod" }}
{{- $own := index .Values .role }}
{{- $labels := include "magnetar.labels" . }}
      enableServiceLinks: false # their variables, such as MAGNETAR_BROKER_PORT, would set options
      automountServiceAccountToken: false
      {{- with include "magnetar.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with $own.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        {{- $user := .Values.runAsUser | default 1000 }}
        {{- if ne (toString $user) "auto" }}
        runAsUser: {{ int64 $user }}
        fsGroup: {{ int64 $user }}
        {{- end }}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      imagePullSecrets: [{{ range .Values.image.pullSecrets }}{ name: {{ quote . }} }, {{ end }}]
      nodeSelector: {{ toJson $own.nodeSelector }}
      tolerations: {{ toJson $own.tolerations }}
      {{- with $own.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        {{- $selector := .labelSelector | default (dict "matchLabels" (fromYaml $labels)) }}
        - {{ toJson (set (deepCopy .) "labelSelector" $selector) }}
        {{- end }}
      {{- end }}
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
        {{- range concat (include "magnetar.stores" . | fromJson).volumes ($own.volumes | default list) }}
        - {{ toJson . }}
        {{- end }}
{{- end }}

{{/* The fields common to all containers. The caller may continue `env`. */}}
{{- define "magnetar.container" -}}
{{- $own := index .Values .role }}
{{- $stores := include "magnetar.stores" . | fromJson }}
{{- $image := ternary (.Values.image.zookeeperName | default "magnetar-zookeeper") (.Values.image.name | default "magnetar") (eq .role "zookeeper") -}}
image: "{{ with .Values.image.registry }}{{ trimSuffix "/" . }}/{{ end }}{{ $image }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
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
  {{- range concat $stores.volumeMounts ($own.volumeMounts | default list) }}
  - {{ toJson . }}
  {{- end }}
env:
  - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
  - { name: MAGNETAR_METADATA, value: "zk://{{ include "magnetar.zookeepers" . | replace " " ":2181," }}:2181/magnetar" }
  {{- range concat $stores.env ($own.env | default list) }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/*
DNS caches must learn a pod's new address before the next pod restarts. Upgrades and node drains
both wait until the restarted pod is ready, whereas only upgrades wait for minReadySeconds.
*/}}
{{- define "magnetar.readiness" -}}
initialDelaySeconds: 30, periodSeconds: 5
{{- end }}

{{/* The startup and liveness probes. Takes the role's values as `own`, and the action of both as `check`. */}}
{{- define "magnetar.liveness" -}}
{{- $timing := dict "periodSeconds" 10 "timeoutSeconds" 5 -}}
startupProbe: {{ merge (dict) .check (.own.startupProbe | default dict) $timing (dict "failureThreshold" 360) | toJson }}
livenessProbe: {{ merge (dict) .check (.own.livenessProbe | default dict) $timing (dict "failureThreshold" 12) | toJson }}
{{- end }}

{{/*
ZooKeeper answers `ruok` even without a quorum. Until it has created version-2, start-zookeeper may be waiting
for the other servers. This does not call `probe`, which lacks the check if image.tag names 0.4.0 or earlier.
*/}}
{{- define "magnetar.zookeeperAlive" -}}
[ ! -d /data/version-2 ] || { exec 3<>/dev/tcp/127.0.0.1/2181 && printf ruok >&3 && read -r -N 4 reply <&3 && [ "$reply" = imok ]; }
{{- end }}

{{/* Waits for ZooKeeper and initializes the cluster, unless it already exists. */}}
{{- define "magnetar.initialize" -}}
- name: initialize
  command: [sh, -c, "until magnetar cluster init --metadata-credentials=/secrets/metadata.login; do sleep 2; done"]
  {{- include "magnetar.container" . | nindent 2 }}
{{- end }}

{{/* The fields common to bookie and broker containers. The caller may continue `env`. */}}
{{- define "magnetar.node" -}}
args:
  - {{ .role }}
  - --id=$(POD)
  - {{ printf "--host=%s" (.Values.listenHost | default "0.0.0.0") | quote }}
  - --http-port=8000
  {{- if eq .role "broker" }}
  {{- range include "magnetar.protocols" . | fromJsonArray }}
  - --{{ .name }}-port={{ .port }}
  {{- end }}
  {{- end }}
  - --advertised=$(POD).{{ include "magnetar.domain" . }}
  - --access-control=enforce
  - {{ printf "--superuser=%s" (include "magnetar.superuser" .) | quote }}
  - --metrics-role=prometheus
  - --token-key=/secrets/token.key
  {{- if eq .role "broker" }}
  - --secrets-key=/secrets/secrets.key
  {{- end }}
  - --metadata-credentials=/secrets/metadata.login
  {{- if .Values.tlsSecret }}
  - --tls-certificate=/tls/tls.crt
  - --tls-key=/tls/tls.key
  - --tls-trust-certs=/tls/ca.crt
  {{- end }}
  {{- range (index .Values .role).options }}
  - {{ quote . }}
  {{- end }}
{{ include "magnetar.liveness" (dict "own" (index .Values .role) "check" (fromYaml "httpGet: { path: /healthz, port: 8000 }")) }}
readinessProbe: { httpGet: { path: /readyz, port: 8000 }, timeoutSeconds: 5, {{ include "magnetar.readiness" . }} }
{{ include "magnetar.container" . }}
{{- end }}
