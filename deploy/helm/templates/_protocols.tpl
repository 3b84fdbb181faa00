{{/*
The ports of other systems' protocols that are on, as a JSON array.

- `port` is for clients in the cluster, and `external` for those outside. It is 0 without `externalAccess.protocols`.
- Outside, broker N is reached at `first` + N: a node port, or else a port of `kubectl port-forward`.
- `listener` is true if clients ask for the address of each broker.
*/}}
{{- define "magnetar.protocols" -}}
{{- $access := .Values.externalAccess }}
{{- $all := $access.protocols | default false }}
{{- $found := list }}
{{- range $index, $one := list
  (dict "name" "pulsar" "usual" 6655 "listener" true "external" 16655 "first" 16601)
  (dict "name" "kafka" "usual" 9092 "listener" true "external" 19092 "first" 19101)
  (dict "name" "amqp" "usual" 5672)
  (dict "name" "mqtt" "usual" 1883)
  (dict "name" "rocketmq" "usual" 8081) }}
{{- $port := index $.Values (print .name "Port") | default (ternary .usual 0 $all) }}
{{- $own := dict "port" $port "external" (ternary (.external | default $port) 0 $all) }}
{{- if $access.host }}{{ $_ := set $own "first" (add $access.firstNodePort (mul 100 (add1 $index))) }}{{ end }}
{{- if $port }}{{ $found = append $found (mergeOverwrite (omit $one "external") $own) }}{{ end }}
{{- end }}
{{- toJson $found }}
{{- end }}
