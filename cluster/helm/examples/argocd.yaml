# An Argo CD application. See docs/operating/kubernetes.md#deploy-with-gitops.
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {name: ringfence, namespace: argocd}
spec:
  project: default
  destination: {server: "https://kubernetes.default.svc", namespace: ringfence}
  source:
    repoURL: https://git.example.com/platform/ringfence.git
    path: cluster/helm/ringfence
    helm:
      valuesObject:
        image: {repository: registry.example.com/ringfence}
        node:
          storage:
            annotations:
              argocd.argoproj.io/sync-options: Prune=false,Delete=false
              argocd.argoproj.io/compare-options: IgnoreExtraneous
  syncPolicy:
    automated: {prune: true, selfHeal: true}
