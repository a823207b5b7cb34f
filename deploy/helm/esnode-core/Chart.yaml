apiVersion: v2
name: esnode-core
description: GPU telemetry and rack power capping, with one agent per node and no controller
type: application
version: 0.14.0
appVersion: 0.14.0
