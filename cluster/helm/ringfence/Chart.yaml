apiVersion: v2
name: ringfence
description: Leases and fencing tokens for AI agents, on a Raft cluster with an optional gateway.
type: application
version: 0.3.0
appVersion: "0.3.0"
