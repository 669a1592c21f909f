# An example: another image and a domain. docs/kubernetes.md has every step, the secrets included.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: chat
resources:
  - ../../base
images:
  - name: muster
    newName: registry.example.org/muster
    newTag: 0.1.0
patches:
  - path: statefulset.yaml
