tls: {enabled: false}
