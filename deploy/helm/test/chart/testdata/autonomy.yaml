tls: {enabled: false}
insecure: true
autonomy: {enabled: true, keepClaims: 2h, scaling: {max_capacity: 9, target_cpu_utilization: 60%}}
nodes: {zones: 3, growTo: 50Gi}
