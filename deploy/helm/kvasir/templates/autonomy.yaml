{{- $scaling := include "kvasir.scaling" . }}
{{- if not .Values.autonomy.enabled }}
{{- if or $scaling .Values.nodes.growTo .Values.orchestrators.growTo }}
{{- fail "autonomy.scaling and growTo need --set autonomy.enabled=true" }}
{{- end }}
{{- else }}
{{- if $scaling }}
{{- $least := get (fromYaml $scaling) "min_capacity" | int }}
{{- $most := get (fromYaml $scaling) "max_capacity" | int }}
{{- if or (lt $least (int .Values.nodes.replicas)) (lt $most $least) }}
{{- fail "autonomy.scaling needs a max_capacity of at least min_capacity, and that must be at least nodes.replicas" }}
{{- end }}
{{- $zones := include "kvasir.zones" . | int }}
{{- if and $zones (gt $most $zones) (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "a max_capacity above nodes.zones needs Kubernetes 1.35 or later, which tells Pods their zone" }}
{{- end }}
{{- end }}
{{- $name := printf "%s-orch" .Release.Name }}
{{- $labels := include "kvasir.selector" (dict "root" . "role" "orch") -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get, list, create, patch, delete]}
  - {apiGroups: [""], resources: [pods], verbs: [get, list, create, delete]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, patch, delete]}
  - {apiGroups: [""], resources: [events], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
{{- end }}
