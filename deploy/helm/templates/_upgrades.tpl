{{/*
Refuses an upgrade that would fail halfway or break the cluster, before any object is changed.
`lookup` finds nothing in a first install, or without a cluster as in `helm template`.
*/}}
{{- define "magnetar.checkUpgrade" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "magnetar.name" .) }}
{{- $context := set (set (omit $) "running" .spec) "container" (first .spec.template.spec.containers) }}
{{- $_ := set $context "statefulSet" . }}
{{- include "magnetar.checkZookeepers" $context }}
{{- include "magnetar.checkStorage" $context }}
{{- include "magnetar.checkTls" $context }}
{{- include "magnetar.checkReady" $context }}
{{- end }}
{{- end }}

{{/*
With parallel pods, Kubernetes replaces one even while another is down, and ignores the disruption budget.
The override names one revision, so that --reuse-values does not keep the check off.
*/}}
{{- define "magnetar.checkReady" -}}
{{- $wanted := int (include "magnetar.replicas" .) }}
{{- $running := int .running.replicas }}
{{- $ready := int (dig "status" "readyReplicas" 0 .statefulSet) }}
{{- $replaces := ne (dig "metadata" "annotations" "magnetar/pod-checksum" "" .statefulSet) (include "magnetar.podTemplate" . | sha256sum) }}
{{- $repairs := eq (int (get (.Values.repair | default dict) .role)) (int .Release.Revision) }}
{{- if and $wanted (lt $ready $running) (or $replaces (lt $wanted $running)) (not $repairs) }}
{{- fail (printf "cannot stop %s pods while only %d of %d are ready; wait for them, or add --set repair.%s=%d if this upgrade repairs them" .role $ready $running .role (int .Release.Revision)) }}
{{- end }}
{{- end }}

{{/* Counts the members in the metadata URL, which stays correct while ZooKeeper is scaled down by hand. */}}
{{- define "magnetar.checkZookeepers" -}}
{{- $wanted := int .Values.zookeeper.replicas }}
{{- range .container.env }}
{{- if and (eq .name "MAGNETAR_METADATA") .value (contains (printf "//%s-zookeeper-0." $.Release.Name) .value) }}
{{- $members := len (splitList "," .value) }}
{{- if ne $members $wanted }}
{{- fail (printf "zookeeper.replicas cannot change from %d to %d, because that can lose metadata; set it to %d" $members $wanted $members) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "magnetar.checkStorage" -}}
{{- $wanted := (index .Values .role).storage }}
{{- range .running.volumeClaimTemplates }}
{{- $size := .spec.resources.requests.storage }}
{{- if ne (include "magnetar.bytes" $size) (include "magnetar.bytes" $wanted.size) }}
{{- fail (printf "%s.storage.size cannot change from %s to %s in a StatefulSet; set it to %s, or follow 'Grow a disk' in deploy/kubernetes.md" $.role $size $wanted.size $size) }}
{{- end }}
{{- $class := .spec.storageClassName | default "" }}
{{- if ne $class ($wanted.className | default "") }}
{{- fail (printf "%s.storage.className cannot change from %q to %q in a StatefulSet; set it to %q" $.role $class ($wanted.className | default "") $class) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Servers that require TLS and servers without it cannot reach each other while pods roll. */}}
{{- define "magnetar.checkTls" -}}
{{- $brokers := lookup "apps/v1" "StatefulSet" .Release.Namespace (print .Release.Name "-broker") }}
{{- if and (ne .role "zookeeper") (dig "spec" "replicas" 0 $brokers) }}
{{- $options := (index .Values .role).options | default list }}
{{- $certificate := "--tls-certificate=/tls/tls.crt" }}
{{- $had := has $certificate .container.args }}
{{- $wanted := or (not (empty .Values.tlsSecret)) (has $certificate $options) }}
{{- $permissive := regexMatch "--tls-mode[= ]permissive" (join " " (ternary .container.args $options $had)) }}
{{- if and (ne $had $wanted) (not $permissive) }}
{{- fail (printf "tlsSecret cannot turn TLS %s while brokers run; follow 'Turn TLS on or off' in deploy/kubernetes.md" (ternary "on" "off" $wanted)) }}
{{- end }}
{{- end }}
{{- end }}

{{/* A quantity in bytes. Kubernetes rewrites quantities, such as 1024Gi to 1Ti. */}}
{{- define "magnetar.bytes" -}}
{{- $number := regexFind "^[+]?[0-9.]+([eE][-+]?[0-9]+)?" . }}
{{- $units := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- printf "%.0f" (mulf $number (get $units (trimPrefix $number .) | default 1)) }}
{{- end }}
