{{/*
The env, volumes and volumeMounts for the object stores, as JSON. Only brokers have any.
Variables instead of options also reach the tools that `kubectl exec` runs.
*/}}
{{- define "magnetar.stores" -}}
{{- $env := list }}
{{- $volumes := list }}
{{- $mounts := list }}
{{- range $kind := ternary (list "object" "backup") list (eq .role "broker") }}
{{- $key := print $kind "Store" }}
{{- $name := print $kind "-store" }}
{{- $store := index $.Values $key | default dict }}
{{- $values := dict "" $store.url "_ENDPOINT" $store.endpoint "_REGION" $store.region }}
{{- if and $store.url $store.existingClaim }}
{{- fail (printf "%s has both url and existingClaim; keep one" $key) }}
{{- else if and (not $store.url) (or $store.endpoint $store.region $store.credentialsSecret) }}
{{- fail (printf "%s has settings of a bucket, but no url; set it to s3://BUCKET/PREFIX" $key) }}
{{- else if $store.existingClaim }}
{{- $_ := set $values "" (print "/" $name) }}
{{- $volumes = append $volumes (dict "name" $name "persistentVolumeClaim" (dict "claimName" $store.existingClaim)) }}
{{- $mounts = append $mounts (dict "name" $name "mountPath" (print "/" $name)) }}
{{- else if $store.credentialsSecret }}
{{- $_ := set $values "_CREDENTIALS" (printf "/%s/credentials" $name) }}
{{- $volumes = append $volumes (dict "name" $name "secret" (dict "secretName" $store.credentialsSecret)) }}
{{- $mounts = append $mounts (dict "name" $name "mountPath" (print "/" $name) "readOnly" true) }}
{{- end }}
{{- range $suffix, $value := $values }}
{{- if $value }}
{{- $env = append $env (dict "name" (printf "MAGNETAR_%s_STORE%s" (upper $kind) $suffix) "value" $value) }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson (dict "env" $env "volumes" $volumes "volumeMounts" $mounts) }}
{{- end }}

{{/* The name of the pods' service account. It is empty for the default one. */}}
{{- define "magnetar.serviceAccount" -}}
{{- $account := .Values.brokerServiceAccount | default dict }}
{{- if and (eq .role "broker") (or $account.name $account.annotations) }}
{{- $account.name | default (include "magnetar.name" .) }}
{{- end }}
{{- end }}
