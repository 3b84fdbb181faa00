{{/*
Templates of this chart take the root context, with `role` added where they need one.
They repeat the defaults of values added after 0.2.0, which `helm upgrade --reuse-values` leaves out.
*/}}

{{- define "magnetar.name" -}}
{{- if gt (len .Release.Name) 42 }}{{ fail "use a release name of at most 42 characters" }}{{ end -}}
{{ .Release.Name }}-{{ .role }}
{{- end }}

{{- define "magnetar.domain" -}}
{{ include "magnetar.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "magnetar.labels" -}}
{ app.kubernetes.io/name: magnetar, app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- with .role }}, app.kubernetes.io/component: {{ . }}{{ end }} }
{{- end }}

{{- define "magnetar.secret" -}}
{{ .Values.existingSecret | default (printf "%s-secrets" .Release.Name) }}
{{- end }}

{{- define "magnetar.superuser" -}}
{{ .Values.superuser | default "admin" }}
{{- end }}

{{- define "magnetar.zookeepers" -}}
{{- $zookeeper := dict "role" "zookeeper" "Release" .Release "Values" .Values }}
{{- range until (int .Values.zookeeper.replicas) }}
{{- if . }} {{ end }}{{ include "magnetar.name" $zookeeper }}-{{ . }}.{{ include "magnetar.domain" $zookeeper }}
{{- end }}
{{- end }}
