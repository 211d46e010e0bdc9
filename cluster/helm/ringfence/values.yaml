# See docs/operating/kubernetes.md.
# As a subchart, the chart also accepts `enabled`, for the parent's `condition`, and `global`. It reads neither.
# Helm prints its instructions for a subchart only with --render-subchart-notes.

# Objects are named after NAME, which is RELEASE-ringfence, or RELEASE if that contains "ringfence". `nameOverride`
# replaces "ringfence" there and in the selectors, and `fullnameOverride` replaces NAME. Never change them after the
# installation, because the volumes and the certificates belong to the old name. To include the chart twice, give each
# alias one of them. Do not use Kustomize's `namePrefix`, because the nodes' configuration contains the names.
nameOverride: ""
fullnameOverride: ""
# Added to every object and pod, but not to the claims that the StatefulSet creates. A change restarts the pods.
commonLabels: {}
commonAnnotations: {}

# The account of all pods. It needs no permissions, because ringfence does not call the Kubernetes API.
serviceAccount:
  create: false
  # Default: NAME if `create` is true, and otherwise the namespace's default account.
  name: ""
  annotations: {}
  # Mounts the account's token, for a sidecar that needs it.
  automount: false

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
# A change restarts no pod. Only the original list can form a cluster, so new pods cannot start a second one.
nodeIds: []
# Lets the founders form a cluster if all of them are empty. Set it to false once the cluster exists.
autoBootstrap: true

# Must equal `--name` of `ringfence cluster init`, because the certificates contain it.
clusterName: ringfence
# Secret with the certificates and keys from `ringfence cluster init`. Default: NAME-keys.
keysSecret: ""
# DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# Use "[::]" if pods have IPv6 addresses.
listenHost: 0.0.0.0

# Forward proxy for the outbound calls of the nodes and the gateway. A `proxy` section in `node.config` or
# `gateway.config` replaces it for that component.
proxy:
  # http://HOST:PORT or https://HOST:PORT.
  url: ""
  username: ""
  # Secret with the key `password`.
  passwordSecret: ""
  # Names and address ranges that are reached directly, in addition to `svc` and `clusterDomain`.
  exclude: []

node:
  # Sections of the node configuration, such as console, oidc and webhooks. A change restarts the nodes.
  config: {}
  # Names of Secrets and ConfigMaps whose keys become files beside the configuration.
  secrets: []
  configMaps: []
  # Additional environment variables, as in a container.
  env: []
  envFrom: []
  # These cannot change after the installation. To grow a volume, edit its claim.
  storage:
    size: 20Gi
    # Default: the default storage class.
    className: ""
    annotations: {}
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
  # The remaining values go into the pod as Kubernetes defines them. The gateway and the backup have them too,
  # except that the backup takes no `extraContainers`, which could keep its Job from finishing.
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  # Added to the chart's own anti-affinity.
  affinity: {}
  topologySpreadConstraints: []
  # Default: the account in `serviceAccount`.
  serviceAccountName: ""
  extraVolumes: []
  extraVolumeMounts: []
  # A container without a `securityContext` gets the one at the end of this file.
  initContainers: []
  extraContainers: []

gateway:
  enabled: false
  replicas: 2
  # Text of gateway.toml, without `listen`, `tls` and `insecure_plaintext`. Changes need no restart.
  config: ""
  # Further upstreams by name, with the keys of gateway.toml: {files: {preset: s3, url: ...}}.
  upstreams: {}
  # Ports for upstreams that have their own `listen`: [{name: files, port: 7301}].
  extraPorts: []
  # Source of the volume for large bodies, which is mounted at /tmp. Default: {emptyDir: {}}.
  # Keep `limits.spool_bytes` below the volume's size.
  spoolVolume: {}
  # Another image for the gateway, such as one that also has an MCP server. Default: the values in `image`.
  image:
    repository: ""
    tag: ""
  # Secret with the key gateway.token, from `ringfence tenant create`.
  tokenSecret: ""
  # Secret with the keys tls.crt and tls.key, for the gateway's listener.
  tlsSecret: ""
  # Serves plain HTTP instead, if a service mesh encrypts the traffic.
  insecurePlaintext: false
  # Names of Secrets and ConfigMaps whose keys become files beside the configuration.
  secrets: []
  configMaps: []
  env: []
  envFrom: []
  # Keep it above `limits.drain_ms`. The writes of a killed replica become unknown.
  terminationGracePeriodSeconds: 75
  service:
    type: ClusterIP
    annotations: {}
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  affinity: {}
  topologySpreadConstraints: []
  serviceAccountName: ""
  extraVolumes: []
  extraVolumeMounts: []
  initContainers: []
  extraContainers: []

backup:
  enabled: true
  # Cron syntax.
  schedule: "17 * * * *"
  # Number of backups to retain.
  keep: 48
  # The claim survives `helm uninstall`, and pruning by Argo CD or Flux.
  storage:
    size: 20Gi
    className: ""
    annotations: {}
  # Uses this claim instead of creating one.
  existingClaim: ""
  env: []
  envFrom: []
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  affinity: {}
  topologySpreadConstraints: []
  serviceAccountName: ""
  extraVolumes: []
  extraVolumeMounts: []
  initContainers: []

# The Job has the pod values of `node`, except for `extraContainers`, and the pod labels and annotations of `backup`.
restore:
  # Stops the nodes and the backups, so that you can delete the nodes' claims before you set `file`.
  stopNodes: false
  # Name of a file on the backup volume. While it is set, no node runs, and a Job restores it for pod 0.
  file: ""
  # Starts the restored cluster with every tenant's agents frozen, until `ringfence unfreeze`.
  freeze: true
  # Highest fencing token known to have been issued. Put it in quotes, because Helm rounds large numbers.
  fenceAbove: ""
  # Raise it to run the Job again. From 2 on, the Job is named NAME-restore-ATTEMPT.
  # A repeated Job cannot harm restored data: it fails, because the directory is not empty.
  attempt: 1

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
