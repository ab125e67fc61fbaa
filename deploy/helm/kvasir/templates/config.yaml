{{- $v := .Values }}
{{- if and $v.tls.enabled (not (and $v.tls.secret $v.tls.gossipSecret)) }}
{{- fail "set tls.secret and tls.gossipSecret (see docs/operate/kubernetes.md), or for a trial: --set tls.enabled=false,insecure=true" }}
{{- end }}
{{- if not (or $v.tls.enabled (get $v "insecure")) }}
{{- fail "without TLS, other Pods can read and change everything: enable TLS, or accept that with --set insecure=true (if you are upgrading, see the upgrade steps in docs/CHANGELOG.md)" }}
{{- end }}
{{- $zones := include "kvasir.zones" . | int }}
{{- if and $zones (mod $v.nodes.replicas (max 1 $zones)) }}
{{- fail "nodes.replicas must be a multiple of nodes.zones, or the nodes of the smaller zones hold more data than the others" }}
{{- end }}
{{- if and $zones (gt (int $v.nodes.replicas) $zones) (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "more nodes than nodes.zones need Kubernetes 1.35 or later, which tells Pods their zone; helm template takes the version from --kube-version" }}
{{- end }}
{{- if or (hasKey $v.nodes.settings "stop_wait") (hasKey $v.orchestrators.settings "stop_wait") }}
{{- fail "set stopWaitSeconds instead of stop_wait, so that Kubernetes waits as long" }}
{{- end }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,39}$" .Release.Name) }}
{{- fail "the name of the release must begin with a letter, and have at most 40 letters, digits and hyphens" }}
{{- end }}
{{- $checks := dict "interval" "5s" "timeout" "3s" }}
{{- $bootstrap := dict "founding_nodes" (int $v.nodes.replicas) "join" "auto" "access" (ternary "on" "off" $v.tls.enabled) "health_checks" $checks -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
  labels: {{- include "kvasir.selector" (dict "root" . "role" "") | nindent 4 }}
data:
  kvnode.yaml: | {{- include "kvasir.kvnode" . | nindent 4 }}
  kvorch.yaml: | {{- include "kvasir.kvorch" . | nindent 4 }}
    {{- dict "bootstrap" (mergeOverwrite $bootstrap $v.bootstrap) | toYaml | nindent 4 }}
