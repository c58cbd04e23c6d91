apiVersion: v2
name: quorate
description: A cluster of Quorate - distributed locks, a replicated key-value store, maps, databases and files
type: application
version: 0.2.0
appVersion: "0.2.0"
kubeVersion: ">=1.25.0-0"
keywords: [raft, consensus, distributed lock, key-value store, coordination]
