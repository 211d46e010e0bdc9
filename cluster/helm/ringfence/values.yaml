# See docs/operating/kubernetes.md.

image:
  # No image is published. Build one and push it to your registry.
  repository: ringfence
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Number of nodes that form the cluster: 3, 5 or 7. It cannot change after the installation.
founders: 3
# Node ID of each pod, by ordinal. Default: 1 to `founders`. Change it to replace, add or remove a node.
nodeIds: []

# Must equal `--name` of `ringfence cluster init`, because the certificates contain it.
clusterName: ringfence
# Secret with the certificates and keys from `ringfence cluster init`. Default: NAME-keys.
keysSecret: ""
# DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# Use "[::]" if pods have IPv6 addresses.
listenHost: 0.0.0.0

node:
  # Sections of the node configuration, such as console, oidc and webhooks. A change restarts the nodes.
  config: {}
  # Names of Secrets whose keys become files beside the configuration.
  secrets: []
  # Additional environment variables, as in a container.
  env: []
  # These cannot change after the installation. To grow a volume, edit its claim.
  storage:
    size: 20Gi
    # Default: the default storage class.
    className: ""
  # `required` never puts two nodes on one machine. `preferred` allows it, for test clusters.
  antiAffinity: required
  service:
    type: ClusterIP
    annotations: {}
  # A memory limit below the peak kills all nodes at once, because they hold the same state.
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

gateway:
  enabled: false
  replicas: 2
  # Text of gateway.toml, without `listen`, `tls` and `insecure_plaintext`. Changes need no restart.
  config: ""
  # Secret with the key gateway.token, from `ringfence tenant create`.
  tokenSecret: ""
  # Secret with the keys tls.crt and tls.key, for the gateway's listener.
  tlsSecret: ""
  # Serves plain HTTP instead, if a service mesh encrypts the traffic.
  insecurePlaintext: false
  # Names of Secrets whose keys become files beside the configuration.
  secrets: []
  env: []
  # Keep it above `limits.drain_ms`. The writes of a killed replica become unknown.
  terminationGracePeriodSeconds: 75
  service:
    type: ClusterIP
    annotations: {}
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

backup:
  enabled: true
  # Cron syntax.
  schedule: "17 * * * *"
  # Number of backups to retain.
  keep: 48
  # The claim survives `helm uninstall`.
  storage:
    size: 20Gi
    className: ""
  # Uses this claim instead of creating one.
  existingClaim: ""
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

restore:
  # Name of a file on the backup volume. While it is set, no node runs, and a Job restores it for pod 0.
  file: ""

# Both satisfy the restricted Pod Security level.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
