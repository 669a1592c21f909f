# The Helm chart and the plain manifests. The root Makefile includes this file.

KUBERNETES_VALIDATE := $(TOOLS)/kubernetes/bin/kubernetes-validate --strict --quiet

# The first check is for the oldest Kubernetes that the chart accepts. The second is for the newest that the validator knows.
.PHONY: manifests
manifests:
	@tests/venv $(TOOLS)/kubernetes kubernetes-validate==1.37.0
	@$(KUBERNETES_VALIDATE) --kubernetes-version 1.30 k8s/redis.yaml k8s/base/manifests.yaml
	@$(KUBERNETES_VALIDATE) k8s/redis.yaml k8s/base/manifests.yaml
	@k8s/generate --check

# Debian has no package of Helm. If it is missing, it comes from conda-forge.
WITH_HELM := PATH="$$PATH:$(abspath $(TOOLS))/helm/bin"

.PHONY: needs-helm
needs-helm:
	@$(WITH_HELM) command -v helm >/dev/null || micromamba create -q -y -p $(abspath $(TOOLS))/helm -c conda-forge kubernetes-helm || \
	  { echo "please install Helm (https://helm.sh/docs/intro/install/) or micromamba" >&2; exit 1; }

.PHONY: chart
chart: needs-helm ## Package the Helm chart in target/dist, for the image in REGISTRY
	rm -rf $(TARGET)/chart && mkdir -p $(TARGET) && cp -rL k8s/chart $(TARGET)/chart
	sed -i 's|repository: localhost/|repository: $(registry)/|' $(TARGET)/chart/values.yaml
	$(WITH_HELM) helm package $(TARGET)/chart --version $(VERSION) --app-version $(VERSION) --destination $(DIST)

.PHONY: plain-manifests
plain-manifests: needs-helm ## Generate k8s/base from the chart
	$(WITH_HELM) k8s/generate
