# Sourced by the scripts that start nodes. Hides the clusters, buckets, collectors and proxies that the caller has configured, so
# that no test reaches them.
# shellcheck shell=bash

unset CORDUROY_{ADMIN,GRPC,HTTP,CREDENTIALS,CLUSTER_KEY,CONFIG,JOIN,PEERS} "${!CORDUROY_BACKUP_@}" "${!OTEL_@}"
# Tools are still installed through a proxy.
export no_proxy="localhost,127.0.0.1,::1${no_proxy:+,$no_proxy}"
export NO_PROXY="$no_proxy"
