tls: {enabled: false}
autonomy: {enabled: true, scaling: {max_capacity: 9, target_cpu_utilization: 60%}}
nodes: {zones: 3, growTo: 50Gi}
