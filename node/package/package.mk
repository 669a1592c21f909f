# The archive, the Debian package, the image and the release. The root Makefile includes this file.

# The files of a release. MUSTER= names a program that is already built, in place of the release build.
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
ARCH    ?= $(shell dpkg --print-architecture)
DIST    := $(TARGET)/dist
STAGE    = node/package/stage $(or $(MUSTER),$(RELEASE)) $(BENCH) $(OMEMO)
ARCHIVE_NAME = muster-$(VERSION)-linux-$(ARCH)
DEB      = $(DIST)/muster_$(VERSION)_$(ARCH).deb
CHART    = $(DIST)/muster-$(VERSION).tgz
MAINTAINER ?= The Muster maintainers <muster@example.org>
# The image is REGISTRY/muster, and the chart is REGISTRY/charts/muster. Registries accept only lower case.
registry = $(shell tr A-Z a-z <<<'$(or $(REGISTRY),localhost)')

.PHONY: install
install: ## Install what `make build` built under /usr/local, with a systemd unit; then run `muster init`. DESTDIR= names another root
	$(STAGE) /usr/local $(DESTDIR)
	[ -n "$(DESTDIR)" ] || id muster >/dev/null 2>&1 || systemd-sysusers muster.conf || useradd --system --home-dir /var/lib/muster --shell /usr/sbin/nologin muster
	[ -n "$(DESTDIR)" ] || [ ! -d /run/systemd/system ] || systemctl daemon-reload

.PHONY: version
version:
	@echo $(VERSION)

.PHONY: release-program
release-program: web generator $(if $(MUSTER),,build)
	@[ "$$($(or $(MUSTER),$(RELEASE)) version)" = "muster $(VERSION)" ] || { echo "the program does not have version $(VERSION)" >&2; exit 1; }
	@mkdir -p $(DIST)

.PHONY: archive
archive: release-program ## Pack the files of `make install` into an archive in target/dist
	rm -rf $(TARGET)/archive && $(STAGE) /usr/local $(TARGET)/archive
	tar -czf $(DIST)/$(ARCHIVE_NAME).tar.gz --sort=name --owner=0 --group=0 --transform 's/^local/$(ARCHIVE_NAME)/' -C $(TARGET)/archive/usr local

.PHONY: deb
deb: release-program ## Build the Debian package in target/dist; MAINTAINER="Name <address>"; DEB_OPTIONS= go to dpkg-deb, such as -z1
	$(call need,command -v dpkg-shlibdeps,dpkg-dev)
	rm -rf $(TARGET)/release/package && $(STAGE) /usr $(TARGET)/release/package
	node/package/deb $(TARGET)/release/package $(VERSION) $(ARCH) "$(MAINTAINER)" $(DEB) $(DEB_OPTIONS)

.PHONY: release
release: audit ## Build the fastest program, and its archive, Debian package, image and chart in target/dist; MUSTER= names another binary
	rm -rf $(DIST)
	$(MAKE) --no-print-directory PROFILE=published archive deb image chart

# Tests the files that `make release` has built; needs root. The test of the chart runs the program of the archive.
.PHONY: test-release
test-release:
	rm -rf $(TARGET)/archive && mkdir $(TARGET)/archive && tar -xzf $(DIST)/$(ARCHIVE_NAME).tar.gz -C $(TARGET)/archive
	$(MAKE) --no-print-directory BUILT=1 MUSTER=$(TARGET)/archive/$(ARCHIVE_NAME)/bin/muster long-chart long-image long-package

# Signs the files of both architectures in target/dist with cosign 3, and pushes the image and the chart to REGISTRY. KEY= outside a workflow.
.PHONY: publish
publish: needs-helm
	$(call need,command -v buildah,buildah)
	$(WITH_HELM) node/package/publish $(DIST) $(VERSION) $(registry) $(KEY)

# The image. MUSTER= names a program that is already built, in place of the release build.
IMAGE_ROOT    := $(TARGET)/image/root
IMAGE_ARCHIVE  = $(DIST)/muster-$(VERSION)-$(ARCH).oci.tar

.PHONY: image-root
image-root: web $(if $(MUSTER),,build)
	$(call need,command -v python3 && command -v strip && ls /usr/share/ca-certificates/mozilla,python3 binutils ca-certificates)
	node/image/root.py $(or $(MUSTER),$(RELEASE)) $(OMEMO) $(VERSION) $(IMAGE_ROOT)

.PHONY: image
image: image-root ## Build the OCI image and its SBOM in target/dist; MUSTER= names another binary
	$(call need,command -v buildah,buildah)
	@mkdir -p $(DIST)
	node/image/build $(IMAGE_ROOT) $(VERSION) $(ARCH) $(IMAGE_ARCHIVE)
	cp $(IMAGE_ROOT)/usr/local/share/muster/sbom.cdx.json $(IMAGE_ARCHIVE:.oci.tar=.cdx.json)
