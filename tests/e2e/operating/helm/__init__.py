"""The Helm chart, on a real control plane with a simulated kubelet."""
