tls: {enabled: false}
insecure: true
