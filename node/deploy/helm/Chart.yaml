apiVersion: v2
name: quorate
description: An etcd-compatible key-value store with 1, 3, 5 or 7 members
type: application
# Both versions equal the version in Cargo.toml. ci/deploy/helm.sh checks this.
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.25.0-0"
