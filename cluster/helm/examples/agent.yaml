# An agent that can reach only ringfence and DNS. Its image needs both the agent and `ringfence`.
# See docs/operating/kubernetes.md#confine-an-agent.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-ringfence}
spec:
  podSelector: {}
  policyTypes: [Ingress, Egress]
  egress:
    - to:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ringfence}}
          podSelector: {matchLabels: {app.kubernetes.io/name: ringfence}}
      ports: [{port: 7101}, {port: 7300}]
    - to:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
          podSelector: {matchLabels: {k8s-app: kube-dns}}
      ports: [{port: 53, protocol: UDP}, {port: 53}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: refunds}
spec:
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: agent
          image: registry.example.com/my-agent:1.0
          command: [ringfence, exec, --, my-agent]
          env:
            - {name: RINGFENCE_URL, value: "https://ringfence.ringfence.svc:7101"}
            - {name: RINGFENCE_GATEWAY_URL, value: "https://ringfence-gateway.ringfence.svc:7300"}
            - {name: RINGFENCE_CA_FILE, value: /run/ringfence/ca.pem}
            - {name: RINGFENCE_TOKEN, valueFrom: {secretKeyRef: {name: refunds, key: token}}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: run, mountPath: /run/ringfence, readOnly: true}]
      volumes: [{name: run, secret: {secretName: refunds}}]
