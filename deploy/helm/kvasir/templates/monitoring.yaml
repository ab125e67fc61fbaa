{{- $all := include "kvasir.selector" (dict "root" . "role" "") }}
{{- $labels := merge (fromYaml $all) .Values.monitoring.labels }}
{{- if .Values.monitoring.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{- $all | nindent 6 }}
  endpoints:
    - port: admin
      interval: 15s
      {{- if get .Values.monitoring "tokenSecret" }}
      scheme: https
      authorization: {credentials: {name: {{ quote .Values.monitoring.tokenSecret }}, key: token}}
      # Prometheus connects to the addresses of the Pods, which all have the same certificate.
      tlsConfig:
        ca: {secret: {name: {{ quote .Values.tls.secret }}, key: ca.crt}}
        serverName: {{ printf "%s-node-0.%s" .Release.Name (include "kvasir.domain" (dict "root" . "role" "node")) | quote }}
      {{- else if and .Values.tls.enabled (not (and (hasKey .Values.nodes.settings "admin_tls") (hasKey .Values.orchestrators.settings "admin_tls"))) }}
      {{- fail "with TLS, Prometheus needs a token to get the metrics: set monitoring.tokenSecret (see Monitoring in docs/operate/kubernetes.md; if you are upgrading, see the upgrade steps in docs/CHANGELOG.md)" }}
      {{- end }}
      # The labels that the alerts and the dashboard use.
      relabelings:
        - {targetLabel: job, replacement: kvasir}
        - {targetLabel: cluster, replacement: {{ printf "%s/%s" .Release.Namespace .Release.Name | quote }}}
        - {targetLabel: name, sourceLabels: [__meta_kubernetes_pod_name]}
        - {targetLabel: role, replacement: data}
        - {targetLabel: role, replacement: orchestrator, sourceLabels: [__meta_kubernetes_pod_container_name], regex: kvorch}
        # It is added to all series, and would hide Kvasir's own label of that name.
        - {action: labeldrop, regex: namespace}
{{- end }}
{{- with .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $.Release.Name | quote }}
  labels: {{ toJson $labels }}
spec:
  groups:
    - name: kvasir-kubernetes
      rules:
        # A Pod that finds no machine is no target, so it is not unreachable either.
        - alert: KvasirOrchestratorMissing
          expr: count by (cluster) (up{job="kvasir", role="orchestrator", cluster="{{ $.Release.Namespace }}/{{ $.Release.Name }}"}) < {{ int $.Values.orchestrators.replicas }}
          for: 10m
          labels: {severity: warning}
          annotations: {summary: The Pod of an orchestrator does not run., description: kubectl describe pod says why. See docs/operate/kubernetes.md if its machine or disk is lost.}
    {{- (fromYaml .).groups | toYaml | nindent 4 }}
{{- end }}
