# Muster without Helm. An overlay sets the domain and the image: see docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - manifests.yaml
# The name of the ConfigMap ends with a hash of the file, so a changed file makes a rolling update.
configMapGenerator:
  - name: muster
    files:
      - muster.toml
