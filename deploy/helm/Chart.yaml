apiVersion: v2
name: corduroy
description: A replicated event log, and services that run on it
type: application
version: 0.1.0
appVersion: 0.1.0
# Older versions cannot delay the shutdown of a container that has no shell.
kubeVersion: ">=1.30.0-0"
