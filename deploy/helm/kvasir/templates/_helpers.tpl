{{/* The chart never calls lookup and generates no secret: helm template and Argo CD see no cluster. */}}

{{/* helm upgrade --reuse-values gives the defaults of the installed chart, not those of this one. So a value that the previous
release lacks is read with get or hasKey, and has its default here, too. */}}

{{/* Not empty if no machine may have two nodes, or two orchestrators. */}}
{{- define "kvasir.onePerMachine" -}}
{{- $chosen := get .Values "onePerMachine" -}}
{{ if ternary $chosen .Values.tls.enabled (kindIs "bool" $chosen) }}yes{{ end }}
{{- end }}

{{/* autonomy.scaling as a JSON object of strings, or nothing. */}}
{{- define "kvasir.scaling" -}}
{{- with .Values.autonomy.scaling }}
{{- $group := dict "min_capacity" (toString $.Values.nodes.replicas) }}
{{- range $key, $value := . }}{{ $_ := set $group $key (toString $value) }}{{ end }}
{{- toJson $group }}
{{- end }}
{{- end }}

{{/* The number of zones that were asked for. */}}
{{- define "kvasir.zones" -}}
{{ if kindIs "slice" .Values.nodes.zones }}{{ len .Values.nodes.zones }}{{ else }}{{ int .Values.nodes.zones }}{{ end }}
{{- end }}

{{/* These take a dict with root, the context of the chart, and role: node or orch. */}}

{{- define "kvasir.selector" -}}
app.kubernetes.io/name: kvasir
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- with .role }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{/* The end of the names of Pods. */}}
{{- define "kvasir.domain" -}}
{{ .root.Release.Name }}-{{ .role }}.{{ .root.Release.Namespace }}.svc
{{- end }}

{{/* The settings of both programs. */}}
{{- define "kvasir.settings" -}}
data_dir: /data
{{- if .Values.tls.enabled }}
tls: {cert: /etc/kvasir/tls/tls.crt, key: /etc/kvasir/tls/tls.key, ca: /etc/kvasir/tls/ca.crt}
{{- end }}
{{- end }}

{{- define "kvasir.kvnode" -}}
{{- $name := .Release.Name }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $own := include "kvasir.settings" . | fromYaml }}
{{- $orchestrators := list }}
{{- range until (int .Values.orchestrators.replicas) }}
{{- $orchestrators = append $orchestrators (printf "%s-orch-%d.%s:7390" $name . (include "kvasir.domain" (dict "root" $ "role" "orch"))) }}
{{- end }}
{{- $hosts := list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
{{- $defaults := dict "orchestrators" $orchestrators "redis_listen" "0.0.0.0:7404" "http_listen" "0.0.0.0:7405" "http_hosts" $hosts }}
{{- $supervised := dict "ready_when" "caught_up" "on_removed" "start_over" "cpu_limit" .Values.nodes.cpu }}
{{- mergeOverwrite $own $defaults $supervised .Values.nodes.settings | toYaml }}
{{- end }}

{{/* Without bootstrap, which has no effect once the cluster exists, and so must not restart anything. */}}
{{- define "kvasir.kvorch" -}}
{{- $peers := list }}
{{- range until (int .Values.orchestrators.replicas) }}
{{- $name := printf "%s-orch-%d" $.Release.Name . }}
{{- $host := printf "%s.%s" $name (include "kvasir.domain" (dict "root" $ "role" "orch")) }}
{{- $peer := dict "name" $name "address" (print $host ":7390") "admin_address" (print $host ":7391") }}
{{- $peers = append $peers (merge $peer (dict "gossip_address" (print $host ":7392") "raft_address" (print $host ":7393"))) }}
{{- end }}
{{- mergeOverwrite (include "kvasir.settings" . | fromYaml) (dict "peers" $peers) .Values.orchestrators.settings | toYaml }}
{{- end }}
