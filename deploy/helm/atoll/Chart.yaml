apiVersion: v2
name: atoll
description: One region of Atoll, a multi-region feature store
type: application
version: 0.3.0
appVersion: "0.3.0"
# For the `sleep` action of preStop hooks.
kubeVersion: ">=1.30.0-0"
keywords: [feature-store, machine-learning]
