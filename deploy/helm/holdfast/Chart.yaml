apiVersion: v2
name: holdfast
description: A cache cluster that replicates its keys with Raft
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.31.0-0"
