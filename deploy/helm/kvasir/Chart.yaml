apiVersion: v2
name: kvasir
description: A distributed key-value store that keeps answering when machines die
type: application
version: 0.4.0
kubeVersion: ">=1.30.0-0"
home: https://github.com/kvasirdb/kvasir
