# `make up` starts a cluster on this machine, `make test` runs the tests. `make help` lists the rest.
SHELL := /bin/bash
.DEFAULT_GOAL := help

NODES     ?= 3
SITES     ?= 1
STORE     ?= sqlite
DIRECTORY ?=
DOMAIN    ?= localhost
DIR       ?= var/up
PORT      ?= 5222
PLAINTEXT ?=
DETACH    ?=
COMPONENTS ?=
PEERS     ?=

# A comma where make would take one for itself.
, := ,

TARGET  := $(or $(CARGO_TARGET_DIR),target)
# The latest development build of the server: from `make up` without optimisation, or from the tests with optimisation.
QUICK   := $(TARGET)/quick/muster
CHAOS   := $(TARGET)/debug/muster-chaos
RELEASE := $(TARGET)/release/muster
TOOLS   := $(TARGET)/tools
# The files of the chat, which builds of the server put into it.
WEB     := $(abspath $(TARGET))/web
export MUSTER_WEB := $(WEB)/chat
# The chat's library for OMEMO (GPL). The server reads it from ../share/muster/omemo, relative to its own directory.
OMEMO   := $(TARGET)/share/muster/omemo
# All builds select the whole workspace and one test. So cargo chooses the same features each time, and compiles dependencies once.
BUILD   := cargo build --workspace --locked --test tidy
TEST    := cargo test --workspace --locked
# The development builds: for `make up`, for tests, and for tests of upgrades. They share all dependencies.
PLAIN        := --no-default-features
OPTIMISED    := --config .cargo/optimised.toml --features muster/sabotage,muster-simulation/sabotage
NEXT_VERSION := $(PLAIN) --config .cargo/next-version.toml --features muster/next-version,muster-simulation/next-version
SUDO    := $(if $(filter 0,$(shell id -u)),,sudo)
# Installs the Debian packages $(2) if the command $(1) fails, and disables their services $(3).
need = @$(if $(3),SERVICES="$(3)") tests/need "$(1)" $(2)

.PHONY: help
help: ## Show this
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 12
	@echo "Variables of up: NODES=$(NODES) SITES=$(SITES) STORE=sqlite|redis|postgres DIRECTORY=ldap DOMAIN=$(DOMAIN) DIR=$(DIR) PORT=$(PORT) PLAINTEXT=1 DETACH=1 \
	  COMPONENTS=\"gateway bot\" PEERS=other.example=127.0.0.1:6229"

.PHONY: needs
needs:
	@command -v cargo >/dev/null || { echo "Rust is missing. Install it from https://rustup.rs, and open a new shell." >&2; exit 1; }
	$(call need,command -v cc && command -v pkg-config && pkg-config --exists openssl,gcc libc6-dev pkgconf libssl-dev)

.PHONY: needs-redis
needs-redis:
	$(call need,command -v redis-server,redis-server)

.PHONY: needs-ldap
needs-ldap:
	$(call need,command -v ldapmodify,ldap-utils)
	$(call need,command -v slapd || test -x /usr/sbin/slapd,slapd,slapd)

.PHONY: needs-pebble
needs-pebble:
	$(call need,command -v pebble && command -v python3 && command -v openssl,pebble python3 openssl)

.PHONY: needs-postgres
needs-postgres:
	$(call need,ls /usr/lib/postgresql/*/bin/initdb,postgresql)

.PHONY: build
build: needs web ## Build the server for production: target/release/muster
	cargo build --release --locked -p muster

# The files of a release. MUSTER= names a program that is already built, in place of the release build.
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
ARCH    ?= $(shell dpkg --print-architecture)
DIST    := $(TARGET)/dist
STAGE    = node/package/stage $(or $(MUSTER),$(RELEASE)) $(OMEMO)
ARCHIVE_NAME = muster-$(VERSION)-linux-$(ARCH)
DEB      = $(DIST)/muster_$(VERSION)_$(ARCH).deb
CARGO_DEB := $(TOOLS)/bin/cargo-deb

.PHONY: install
install: ## Install what `make build` built under /usr/local, with a systemd unit; then run `muster init`. DESTDIR= names another root
	$(STAGE) /usr/local $(DESTDIR)
	[ -n "$(DESTDIR)" ] || id muster >/dev/null 2>&1 || useradd --system --home-dir /var/lib/muster --shell /usr/sbin/nologin muster
	[ -n "$(DESTDIR)" ] || [ ! -d /run/systemd/system ] || systemctl daemon-reload

.PHONY: version
version:
	@echo $(VERSION)

.PHONY: release-program
release-program: web $(if $(MUSTER),,build)
	@[ "$$($(or $(MUSTER),$(RELEASE)) version)" = "muster $(VERSION)" ] || { echo "the program does not have version $(VERSION)" >&2; exit 1; }
	@mkdir -p $(DIST)

.PHONY: archive
archive: release-program ## Pack the files of `make install` into an archive in target/dist
	rm -rf $(TARGET)/archive && $(STAGE) /usr/local $(TARGET)/archive
	tar -czf $(DIST)/$(ARCHIVE_NAME).tar.gz --sort=name --owner=0 --group=0 --transform 's/^local/$(ARCHIVE_NAME)/' -C $(TARGET)/archive/usr local

$(CARGO_DEB):
	cargo install --locked --debug --no-default-features --root $(TOOLS) cargo-deb@3.8.0

.PHONY: deb
deb: release-program $(CARGO_DEB) ## Build the Debian package in target/dist; DEB_OPTIONS= go to cargo-deb, such as --fast or --maintainer
	$(call need,command -v dpkg-shlibdeps && command -v xz,dpkg-dev xz-utils)
	rm -rf $(TARGET)/release/package && $(STAGE) /usr $(TARGET)/release/package
	$(CARGO_DEB) -p muster --no-build --no-strip --compress-system --output $(DEB) $(DEB_OPTIONS)

.PHONY: release
release: audit ## Build archive, Debian package, image, chart and SHA256SUMS in target/dist; MUSTER= names another binary
	rm -rf $(DIST)
	$(MAKE) --no-print-directory archive deb image chart
	cd $(DIST) && sha256sum muster* >SHA256SUMS

.PHONY: test-package
test-package: deb ## Follow docs/install.md in a clean Debian under systemd-nspawn, then upgrade and purge; needs root. MUSTER= names another binary
	$(call need,command -v debootstrap && command -v systemd-nspawn && command -v pebble && command -v dnsmasq && command -v ip && command -v curl \
	  && command -v chromium && dpkg -s lua-unbound,debootstrap systemd-container pebble dnsmasq-base iproute2 curl chromium lua-unbound)
	$(call need,command -v prosody,prosody,prosody)
	tests/interop/install browser
	$(SUDO) env DEBIAN_MIRROR=$(DEBIAN_MIRROR) tests/package/run $(DEB) $(TARGET)/package $(TARGET)/browser/node_modules

.PHONY: web
web: $(WEB)/chat/chat.html.gz ## Gather the files of the chat for browsers

$(WEB)/chat/chat.html.gz: $(wildcard node/web/*.* node/web/chat/*)
	$(call need,command -v node && command -v npm,nodejs npm ca-certificates)
	@mkdir -p $(WEB) && cp node/web/package.json node/web/package-lock.json $(WEB)/
	@npm ci --prefix $(WEB) --install-links=false --omit=dev --ignore-scripts --no-audit --no-fund --loglevel=error || \
	  { echo "npm could not fetch Converse.js for the web chat. Check the network and the error above, and run make again." >&2; exit 1; }
	node node/web/pack.mjs $(WEB) $(WEB)/chat $(OMEMO)

# Each call of cargo can replace the program in debug/ by another build.
LINK_QUICK := @mkdir -p $(dir $(QUICK)) && { [ $(QUICK) -ef $(TARGET)/debug/muster ] || ln -f $(TARGET)/debug/muster $(QUICK); }

.PHONY: quick
quick: needs web
ifndef BUILT
	$(BUILD) $(OPTIMISED) --bin muster
	$(LINK_QUICK)
endif

.PHONY: demo
demo: needs web
	$(BUILD) $(PLAIN) --bin muster
	$(LINK_QUICK)

.PHONY: harness
harness: quick
	$(BUILD) $(OPTIMISED) --bin muster-chaos

.PHONY: up
up: demo $(if $(filter redis postgres,$(STORE)),needs-$(STORE)) $(if $(filter ldap,$(DIRECTORY)),needs-ldap) ## Start a cluster with accounts romeo, juliet and admin; Ctrl-C stops it
	@exec $(QUICK) up --sites $(SITES) --nodes $(NODES) --store $(STORE) --domain $(DOMAIN) --dir $(DIR) --port $(PORT) $(if $(DIRECTORY),--directory $(DIRECTORY)) \
	  $(if $(filter-out 0,$(PLAINTEXT)),--plaintext) $(if $(filter-out 0,$(DETACH)),--detach) \
	  $(if $(COMPONENTS),--components "$(COMPONENTS)") $(if $(PEERS),--peers "$(PEERS)")

.PHONY: down
down: ## Stop what `make up DETACH=1` started in DIR
	@exec $(QUICK) down --dir $(DIR)

# Parts that are joined by + run at the same time. Chaos and clients mostly wait, and the other parts use the idle processors.
# With BUILT=1 the parts do not call cargo for their programs, because that call would wait for the compiler of another part.
.PHONY: test
test: ## Run all tests except the separate ones in docs/testing.md
	@BUILT=1 tests/run needs-all needs-clients+test-programs test-chaos+test-clients+test-when-idle test-units+test-integration test-upgrades

.PHONY: test-fast
test-fast: ## The same without long simulations, chaos, and the clients of other projects
	@tests/run check-format test-units test-integration

.PHONY: t
t: needs needs-ldap web ## Run the unit tests and in-memory scenes whose names contain T, without lints: make t T=blocking
	$(TEST) $(PLAIN) -q --lib -- $(T)
	$(TEST) $(PLAIN) -q --test scenes -- $(T) --skip ::node --skip ::cluster

# The parts of `make test`. Each can be run by itself.
.PHONY: needs-all
needs-all: needs web manifests check-format

.PHONY: needs-clients
needs-clients: needs-ldap needs-redis needs-postgres needs-pebble
	tests/interop/run /dev/null none

.PHONY: test-programs
test-programs: needs web
	$(BUILD) $(OPTIMISED) --bin muster --bin muster-chaos --bin muster-sabotaged
	$(LINK_QUICK)

.PHONY: next-version
next-version: needs web
	cargo build --workspace --locked $(NEXT_VERSION) --bin muster-next --test upgrades

.PHONY: test-when-idle
test-when-idle:
	nice -n 19 $(TEST) $(OPTIMISED) --lib --test '*' --no-run
	nice -n 19 $(MAKE) --no-print-directory next-version test-simulation

.PHONY: test-units
test-units: needs web needs-ldap needs-redis needs-postgres
	$(call need,type -P kill && command -v python3,procps python3)
	$(TEST) $(OPTIMISED) --lib --no-fail-fast

.PHONY: test-integration
test-integration: quick needs-ldap needs-redis needs-postgres needs-pebble
	SEEDS=100 $(TEST) $(OPTIMISED) --test '*' --no-fail-fast
	tests/system/certificates.py $(QUICK) first

.PHONY: test-simulation
test-simulation: needs web
	FIRST=100 SEEDS=400 $(TEST) $(OPTIMISED) --test seeds every_history
	SITES=3 SEEDS=10 $(TEST) $(OPTIMISED) --test seeds every_history

EACH_ONCE := --seed 1 --minutes 0.01 --factor 0.4
# Time limits only detect hangs here. `make chaos` and `make abuse` check the real ones.
UNTIMED   := $(CHAOS) run --latency 10000

SMALL_SITES := $(UNTIMED) $(EACH_ONCE) --sites 3 --nodes 2

.PHONY: test-chaos
test-chaos: $(if $(BUILT),,test-programs) quick needs-redis
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos --seed 1 --minutes 1.2
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/abuse --seed 1 --minutes 0.35 --fault calm --load pairs,rooms,abuse
	$(UNTIMED) --federated --muster $(QUICK) --out $(TARGET)/chaos/federated --nodes 2 --load pairs --fault apart --seed 1 --minutes 0.05
	$(CHAOS) prove --minutes 0.35 --muster $(TARGET)/debug/muster-sabotaged --out $(TARGET)/chaos/prove
	$(UNTIMED) --muster $(TARGET)/debug/muster-sabotaged --out $(TARGET)/chaos/poison $(EACH_ONCE) --fault poison --load pairs,rooms
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/outage $(EACH_ONCE) --fault outage-crash,crash-all
	$(SMALL_SITES) --muster $(QUICK) --out $(TARGET)/chaos/sites --fault site-cut-crash --outage-seconds 6 --load pairs,rooms,churn

.PHONY: test-upgrades
test-upgrades: $(if $(BUILT),,test-programs next-version) ## Upgrade and downgrade a real cluster, and play SEEDS (20) histories with two versions
	$(UNTIMED) --muster $(QUICK) --other $(TARGET)/debug/muster-next --fault upgrade --out $(TARGET)/chaos/upgrade --seed 1 --minutes 0.1
	SEEDS=$(SEEDS) $(TEST) $(NEXT_VERSION) --test upgrades

OUTAGE_SECONDS ?= 600
OUTAGES := store-outage,outage-crash,outage-crash-all,crash-all$(if $(filter sqlite,$(STORE)),$(,)disk-outage)

.PHONY: test-outages
test-outages: harness $(if $(filter redis% postgres,$(STORE)),needs-$(STORE:-cluster=)) ## Outages of STORE for OUTAGE_SECONDS (600) each, with and without deaths of nodes
	$(CHAOS) run --muster $(QUICK) --out var/outages $(EACH_ONCE) --store $(STORE) --fault $(OUTAGES) --outage-seconds $(OUTAGE_SECONDS)

.PHONY: test-store
test-store: needs ## The storage contract against your server: URL=postgres://… (an empty database) or redis://HOST:PORT; PASSWORD_FILE= TLS=1 CA=
	STORE_URL='$(URL)' STORE_PASSWORD_FILE='$(abspath $(PASSWORD_FILE))' STORE_TLS='$(TLS)' STORE_CA='$(abspath $(CA))' \
		cargo test --locked -p muster-storage --lib -- --ignored contract::external

SITE_FAULTS := site-short-cut,site-cut,site-one-way,site-pair-cut,site-flap,site-long-cut,site-cut-crash,site-cut-restart,site-death
SITE_FAULTS := $(SITE_FAULTS),site-move,site-move-crash,site-same-name,site-calm,upgrade

.PHONY: test-site-faults
test-site-faults: test-programs next-version $(if $(filter postgres,$(STORE)),needs-postgres) ## Each fault between three sites once, and servers whose sites are broken on purpose; STORE=sqlite|postgres
	$(SMALL_SITES) --muster $(QUICK) --store $(STORE) --out var/site-faults/each --fault $(SITE_FAULTS) --other $(TARGET)/debug/muster-next
	$(SMALL_SITES) --muster $(QUICK) --store $(STORE) --out var/site-faults/outbox-full --fault site-outbox-full
	$(SMALL_SITES) --muster $(QUICK) --store $(STORE) --out var/site-faults/loss --fault site-loss
	$(CHAOS) prove --sites --muster $(TARGET)/debug/muster-sabotaged --out var/site-faults/prove

.PHONY: test-directory-faults
test-directory-faults: harness needs-ldap ## Kill and suspend the servers of an LDAP directory under load; MUSTER= names another binary
	$(CHAOS) run --muster $(or $(MUSTER),$(QUICK)) --out var/directory-faults $(EACH_ONCE) --fault directory-killed,directory-paused,directory-lost

WEED := $(TOOLS)/seaweedfs/bin/weed
# Debian has no package of SeaweedFS, so it comes from conda-forge.
$(WEED):
	@micromamba create -q -y -p $(abspath $(TOOLS))/seaweedfs -c conda-forge --override-channels seaweedfs=4.18 || \
	  { echo "please install micromamba, or name the program of SeaweedFS: WEED=path" >&2; exit 1; }

DEPLOYMENT_PACKAGES := haproxy keepalived nginx libnginx-mod-stream etcd-server patroni python3-etcd curl gettext-base iproute2 openssl

.PHONY: test-deployment
test-deployment: $(if $(MUSTER),,quick) needs-postgres $(WEED) ## Break each part of the reference deployment under load, as root; FAULTS= UPGRADE_TO= MUSTER=
	$(call need,dpkg -s $(DEPLOYMENT_PACKAGES),$(DEPLOYMENT_PACKAGES))
	$(BUILD) $(OPTIMISED) --bin muster-chaos
	$(SUDO) env FAULTS=$(FAULTS) UPGRADE_TO=$(UPGRADE_TO) python3 -B tests/deployment/run.py $(or $(MUSTER),$(QUICK)) $(CHAOS) $(WEED) var/deployment

.PHONY: test-bare
test-bare: ## Follow the README in minimal roots of DEBIAN="bookworm trixie", as root and with sudo; needs root
	$(call need,command -v debootstrap && command -v unshare,debootstrap debian-archive-keyring util-linux)
	$(SUDO) env DEBIAN_MIRROR=$(DEBIAN_MIRROR) tests/bare "$$(rustc --print sysroot)" $(TARGET)/bare $(or $(DEBIAN),bookworm trixie)

.PHONY: test-limits
test-limits: quick ## 5,000 contacts, 500 rooms and 2,000 occupants with default limits, on one node and on three; CASES="contacts rooms occupants"
	$(call need,command -v python3,python3)
	for nodes in 1 3; do tests/system/limits.py $(QUICK) var/limits $$nodes $(CASES) || exit; done

.PHONY: test-import-mariadb
test-import-mariadb: needs web ## Read the data of Prosody and ejabberd from a real MariaDB, with TLS
	$(call need,ls /usr/sbin/mariadbd && command -v mariadb-install-db && command -v openssl,mariadb-server openssl,mariadb)
	$(TEST) $(PLAIN) --lib -- --ignored mariadb_by_url

.PHONY: test-acme
test-acme: $(if $(MUSTER),,quick) needs-redis needs-pebble ## Certificates against pebble on one node and three, and `muster doctor` with coturn; MUSTER= names another binary
	$(call need,command -v turnserver,coturn,coturn)
	tests/system/certificates.py $(or $(MUSTER),$(QUICK))

.PHONY: test-clients
test-clients: test-interop test-browser

.PHONY: test-interop
test-interop: quick
	tests/interop/run $(QUICK)
	$(MIGRATION) prosody-files changes

# The test of the import uses the Python environment of test-interop.
MIGRATION = $(TARGET)/interop/venv/bin/python -B tests/import/migration.py $(or $(MUSTER),$(QUICK))

.PHONY: test-import
test-import: needs-postgres $(if $(MUSTER),,quick) ## Import six data sets of Prosody and ejabberd, and move one to three nodes on PostgreSQL
	tests/interop/run /dev/null none
	$(MIGRATION)

.PHONY: bench-import
bench-import: $(if $(MUSTER),,build) ## Import ACCOUNTS=100000 with MESSAGES=10000000 from FORMAT=prosody-files, twice
	@mkdir -p $(TARGET)
	python3 -B tests/import/benchmark.py $(or $(MUSTER),$(RELEASE)) --directory $(TARGET) \
	  --format $(or $(FORMAT),prosody-files) --accounts $(or $(ACCOUNTS),100000) --messages $(or $(MESSAGES),10000000)

.PHONY: test-browser
test-browser: quick ## The dashboard and the web chat in Chromium, while nodes are killed
	tests/interop/browser $(QUICK)

.PHONY: test-sites
test-sites: needs-ldap $(if $(MUSTER),,quick) ## Three sites in Chromium and with travelling clients, and two with LDAP, components, push, federation and files; MUSTER= names another binary
	$(call need,command -v chromium && command -v python3,chromium python3)
	python3 -B tests/system/site_features.py $(or $(MUSTER),$(QUICK))
	tests/interop/sites $(or $(MUSTER),$(QUICK))

.PHONY: test-monitoring
test-monitoring: $(if $(MUSTER),,quick) ## The alert rules and the Grafana dashboard, against a Prometheus that scrapes three nodes; MUSTER= names another binary
	$(call need,command -v prometheus && command -v promtool && command -v python3,prometheus python3)
	tests/system/monitoring.py $(or $(MUSTER),$(QUICK)) $(TARGET)/monitoring

.PHONY: test-site-recovery
test-site-recovery: $(if $(MUSTER),,quick) ## A lost site continues on a PostgreSQL standby, and the primary site on a backup; MUSTER= names another binary
	$(call need,ls /usr/lib/postgresql/*/bin/pg_basebackup && command -v python3,postgresql python3)
	python3 -B tests/system/site_recovery.py $(or $(MUSTER),$(QUICK))

.PHONY: test-gajim
test-gajim: web $(if $(MUSTER),,quick) ## Gajim and the web chat exchange OMEMO messages and pictures while a node is killed; MUSTER= names another binary
	$(call need,command -v chromium && command -v xvfb-run && command -v xauth && command -v dbus-run-session && dpkg -s gajim-omemo,chromium xvfb xauth dbus gajim gajim-omemo)
	OMEMO=$(OMEMO) tests/interop/gajim $(or $(MUSTER),$(QUICK))

.PHONY: test-moving
test-moving: $(if $(MUSTER),,quick) ## Two Gajims with OMEMO move from Prosody to Muster, and from SQLite to three nodes on PostgreSQL
	$(call need,command -v xvfb-run && command -v xauth && command -v dbus-run-session && dpkg -s gajim-omemo,xvfb xauth dbus gajim gajim-omemo)
	$(call need,command -v prosody && ls /usr/lib/postgresql/*/bin/initdb,prosody postgresql,prosody postgresql)
	xvfb-run --auto-servernum python3 -B tests/interop/moving.py $(or $(MUSTER),$(QUICK))

.PHONY: test-export
test-export: $(if $(MUSTER),,quick) ## Prosody, ejabberd and Muster import the output of `muster export`
	$(call need,command -v prosody-migrator && dpkg -s ejabberd,prosody ejabberd,prosody ejabberd)
	python3 -B tests/interop/export.py $(or $(MUSTER),$(QUICK))

.PHONY: test-gajim-directory
test-gajim-directory: needs-ldap $(if $(MUSTER),,quick) ## Gajim shows a new colleague after one ldapmodify; MUSTER= names another binary
	$(call need,command -v xvfb-run && command -v xauth && command -v dbus-run-session && command -v gajim,xvfb xauth dbus gajim)
	xvfb-run --auto-servernum dbus-run-session tests/interop/gajim_directory.py $(or $(MUSTER),$(QUICK)) $(TARGET)/gajim-directory

# In thousands, or one of them aloud with what its nodes log.
.PHONY: simulate
simulate: needs web ## Play SEEDS (2000) histories of a whole cluster from FIRST (0), or replay one: SEED=n. SITES=3: histories of three sites
	$(if $(SEED),SEED=$(SEED)) $(if $(SEEDS),SEEDS=$(SEEDS)) $(if $(FIRST),FIRST=$(FIRST)) \
	  SITES=$(SITES) $(TEST) $(if $(SEED),$(PLAIN),$(OPTIMISED)) --test seeds every_history -- --nocapture

.PHONY: test-site-steps
test-site-steps: needs web ## Kill each simulated node and site at every step of a delivery, a grant and a move
	STEPS=all $(TEST) $(OPTIMISED) --test seeds -- sites::steps sites::moves

.PHONY: fuzz
fuzz: needs web ## Try random words for SECONDS (60) for each kind
	FUZZ_SECONDS=$(or $(SECONDS),60) $(TEST) $(OPTIMISED) --test scenes fuzz
	FUZZ_SECONDS=$(or $(SECONDS),60) cargo test --locked --no-default-features $(addprefix -p muster-,cluster storage actors ldap) -p muster --lib fuzz

# libFuzzer needs only this instrumentation, which stable Rust has. With --target, build scripts do not get the flags.
SANCOV := -Cpasses=sancov-module $(addprefix -Cllvm-args=-sanitizer-coverage-,level=3 inline-8bit-counters pc-table trace-compares)

.PHONY: fuzz-xml
fuzz-xml: needs ## Fuzz parse, tree and write by coverage, with an allocation limit, for SECONDS (60); INPUT=file replays a finding
	$(call need,command -v c++,g++)
	@mkdir -p $(TARGET)/fuzz/corpus && cp Cargo.lock proto/fuzz/
	RUSTFLAGS="$(SANCOV)" cargo run --manifest-path proto/fuzz/Cargo.toml --target-dir $(TARGET)/fuzz --target host-tuple -- \
	  -max_total_time=$(or $(SECONDS),60) -max_len=1024 -timeout=20 -entropic_scale_per_exec_time=1 -artifact_prefix=$(TARGET)/fuzz/ \
	  $(or $(INPUT),$(TARGET)/fuzz/corpus proto/fuzz/seeds)

# A macro declares these modules, so `cargo fmt` does not find them.
FEATURE_FILES := $(wildcard proto/features/src/*/*.rs proto/features/src/*/*/mod.rs)

# With this environment, the lints and the documentation share one check of each crate. `--examples` gives both the same features.
CLIPPY := RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings

.PHONY: check-format
check-format: needs
	cargo fmt --all --check && rustfmt --check $(FEATURE_FILES)

.PHONY: check
check: check-format web manifests ## Check format, lints, house rules, documentation, manifests and workflows; STRICT=1 also audits, and skips nothing
	$(CLIPPY) cargo check --workspace --all-targets --locked
	$(TEST) $(PLAIN) -q --test tidy
	$(CLIPPY) RUSTDOCFLAGS="-D warnings" cargo doc -q --workspace --lib --examples --no-deps --document-private-items --locked
	$(if $(STRICT),$(MAKE) --no-print-directory audit)
	@if command -v actionlint >/dev/null; then actionlint; \
	  else echo "workflows were not checked: actionlint is not installed"; [ -z "$(STRICT)" ]; fi

.PHONY: fix
fix: ## Repair what can be repaired: format and lints
	cargo clippy --fix --allow-dirty --allow-staged --workspace --all-targets
	cargo fmt --all && rustfmt $(FEATURE_FILES)

KUBERNETES_VALIDATE := $(TOOLS)/kubernetes/bin/kubernetes-validate
$(KUBERNETES_VALIDATE):
	$(call need,python3 -c 'import venv$(,) ensurepip',python3 python3-venv)
	@python3 -m venv $(TOOLS)/kubernetes
	@$(TOOLS)/kubernetes/bin/pip install -q --disable-pip-version-check kubernetes-validate==1.34.1

.PHONY: manifests
manifests: $(KUBERNETES_VALIDATE)
	@$(KUBERNETES_VALIDATE) --strict --quiet k8s/redis.yaml k8s/base/manifests.yaml
	@k8s/generate --check

# The image and the chart. MUSTER= names a program that is already built, in place of the release build.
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
	node/image/build $(IMAGE_ROOT) $(VERSION) $(IMAGE_ARCHIVE)
	cp $(IMAGE_ROOT)/usr/local/share/muster/sbom.cdx.json $(IMAGE_ARCHIVE:.oci.tar=.cdx.json)

# Debian has no package of Helm. If it is missing, it comes from conda-forge.
WITH_HELM := PATH="$$PATH:$(abspath $(TOOLS))/helm/bin"

.PHONY: needs-helm
needs-helm:
	@$(WITH_HELM) command -v helm >/dev/null || micromamba create -q -y -p $(abspath $(TOOLS))/helm -c conda-forge kubernetes-helm || \
	  { echo "please install Helm (https://helm.sh/docs/intro/install/) or micromamba" >&2; exit 1; }

.PHONY: chart
chart: needs-helm ## Package the Helm chart in target/dist
	$(WITH_HELM) helm package k8s/chart --version $(VERSION) --app-version $(VERSION) --destination $(DIST)

.PHONY: plain-manifests
plain-manifests: needs-helm ## Generate k8s/base from the chart
	$(WITH_HELM) k8s/generate

.PHONY: test-image
test-image: image ## Run the image read-only with podman, and chat through it; MUSTER= names another binary
	$(call need,command -v podman && command -v crun && command -v ip && command -v openssl,podman crun iproute2 openssl)
	$(SUDO) unshare --net --mount python3 -B tests/containers/image.py $(IMAGE_ARCHIVE) $(IMAGE_ARCHIVE:.oci.tar=.cdx.json)

.PHONY: test-chart
test-chart: needs-helm manifests $(if $(MUSTER),,quick) ## Render the chart with several sets of values, and check the results; MUSTER=
	$(WITH_HELM) $(TOOLS)/kubernetes/bin/python -B tests/containers/chart.py $(or $(MUSTER),$(QUICK))

IMAGE ?= localhost/muster:$(VERSION)

.PHONY: test-kubernetes
test-kubernetes: needs-helm ## Install, scale, upgrade and roll back in the cluster of KUBECONFIG while users chat; IMAGE= HELM_OPTIONS=
	$(call need,command -v kubectl && command -v python3,kubernetes-client python3)
	$(WITH_HELM) python3 -B tests/containers/cluster.py $(IMAGE) $(HELM_OPTIONS)

PEERS ?=
RUNS  ?= 3
TIME  ?= 1.2
IDLE  ?= 2000
CASES ?=
ARCHIVE ?= 100000
HOSTED ?= 100
BENCH_SERVERS := muster-sqlite muster-postgres muster-3-postgres muster muster-2 muster-3 muster-5 muster-mam muster-domains muster-hosted floor \
  $(if $(filter ejabberd,$(PEERS)),ejabberd-postgres ejabberd-3-postgres ejabberd ejabberd-mam) $(if $(filter prosody,$(PEERS)),prosody-files prosody prosody-mam)

.PHONY: needs-peers
needs-peers:
ifneq ($(filter ejabberd,$(PEERS)),)
	$(call need,command -v ejabberdctl,ejabberd)
	$(call need,dpkg -s erlang-p1-sqlite3 erlang-p1-pgsql,erlang-p1-sqlite3 erlang-p1-pgsql)
endif
ifneq ($(filter prosody,$(PEERS)),)
	$(call need,command -v prosody,prosody)
	$(call need,dpkg -s lua-dbi-sqlite3,lua-dbi-sqlite3)
endif

.PHONY: bench
bench: $(if $(MUSTER),,build) needs-postgres needs-peers ## Measure Muster beside a bare relay and PEERS="ejabberd prosody"; CASES=real-use,chat RUNS=3 TIME=1.2 USERS=200 IDLE=2000 ARCHIVE=100000 HOSTED=100 MUSTER=
	cargo build --release --locked -p muster-bench
	@$(TARGET)/release/muster-bench compare --muster $(or $(MUSTER),$(RELEASE)) --runs $(RUNS) --seconds $(TIME) --users $(or $(USERS),200) --idle $(IDLE) \
	  --archive $(ARCHIVE) --domains $(HOSTED) $(if $(CASES),--cases $(CASES)) $(addprefix --servers ,$(BENCH_SERVERS))

.PHONY: abuse
abuse: harness ## Let hostile clients loose beside ordinary ones for MINUTES, and check that those notice nothing
	@exec $(CHAOS) run --muster $(QUICK) --out var/abuse --minutes $(MINUTES) --fault calm --load pairs,rooms,abuse

MINUTES ?= 5
UPGRADE_FROM ?=
FAULT   ?= $(if $(UPGRADE_FROM),upgrade,mix)
LOAD    ?= all
SEED    ?=

.PHONY: chaos
chaos: harness needs-redis $(if $(DIRECTORY)$(findstring directory-,$(FAULT)),needs-ldap) $(if $(filter postgres,$(STORE)),needs-postgres) $(if $(UPGRADE_FROM),build-older) ## Break a cluster on purpose for MINUTES (5), FAULT=mix LOAD=all NODES=3 SITES=1 STORE=sqlite|redis|sentinel|redis-cluster|postgres DIRECTORY=ldap SEED= UPGRADE_FROM=<git revision>; see its report
	@exec $(CHAOS) run --muster $(if $(UPGRADE_FROM),$(OLDER)/target/quick/muster --other $(QUICK),$(QUICK)) --out var/chaos --minutes $(MINUTES) --nodes $(NODES) --sites $(or $(SITES),1) \
	  --store $(STORE) --fault $(FAULT) --load $(LOAD) $(if $(SEED),--seed $(SEED)) $(if $(DIRECTORY),--directory)

OLDER := $(TARGET)/older

.PHONY: build-older
build-older:
	@rm -rf $(OLDER)/source && mkdir -p $(OLDER)/source
	git archive $(UPGRADE_FROM) | tar -xm -C $(OLDER)/source
	CARGO_TARGET_DIR=$(abspath $(OLDER))/target $(MAKE) -C $(OLDER)/source quick

N    ?= 1020000
RATE ?= 16000

.PHONY: bench-parts
bench-parts: needs ## Measure what is hot by itself: parse, splice, write, envelope, ring, decision, slot log
	cargo bench --locked -p muster-proto -p muster-cluster -p muster-actors

COUNTS_DIR := $(abspath $(TARGET))/counts
CALLGRIND  := valgrind -q --tool=callgrind --collect-atstart=no --toggle-collect=*::meter::poll_nodes --dump-before=*::meter::dump_profile

.PHONY: bench-counts
bench-counts: needs web ## Compare instructions, allocations, frames and store requests of single operations with their baseline; COUNTS=write replaces it
	$(call need,command -v valgrind,valgrind)
	rm -rf $(COUNTS_DIR) && mkdir -p $(COUNTS_DIR)
	COUNTS=$(COUNTS) CALLGRIND_OUT=$(COUNTS_DIR)/out RUSTC_WORKSPACE_WRAPPER= $(TEST) --config .cargo/optimised.toml --test counts \
	  --config "target.'cfg(all())'.runner = '$(CALLGRIND) --callgrind-out-file=$(COUNTS_DIR)/out'" -- --nocapture

.PHONY: bench-store
bench-store: needs needs-redis ## Measure writes and queries of SQLite and Redis; STORE_DIR= names the disk (/var/tmp)
	STORE_DIR=$(or $(STORE_DIR),/var/tmp) cargo bench --locked -p muster-storage --bench requests

.PHONY: bench-directory
bench-directory: needs-ldap $(if $(MUSTER),,build) ## Synchronise USERS (100000) in GROUPS (2000) from slapd, with photos of PHOTO_BYTES (0); MUSTER=
	$(call need,command -v python3 && command -v openssl,python3 openssl)
	tests/system/directory_bench.py $(or $(MUSTER),$(RELEASE)) var/bench-directory $(or $(USERS),100000) $(or $(GROUPS),2000) $(PHOTO_BYTES)

.PHONY: bench-growth
bench-growth: $(if $(MUSTER),,build) ## Lists, searches and subscriptions with SIZES (20000 200000 1000000) accounts; MUSTER=
	$(call need,command -v python3,python3)
	tests/system/growth_bench.py $(or $(MUSTER),$(RELEASE)) var/bench-growth $(SIZES)

.PHONY: bench-sites
bench-sites: needs-redis $(if $(MUSTER),,build) ## Latency, throughput and memory of two sites beside their aims; MUSTER= names the binary, OTHER= an older one to compare with
	cargo build --release --locked -p muster-bench
	@$(TARGET)/release/muster-bench sites --muster $(or $(MUSTER),$(RELEASE)) $(if $(OTHER),--other $(OTHER))

.PHONY: bench-million
bench-million: build ## Hold N=1020000 sessions in one domain, messages flowing for MINUTES=5, then kill a node
	cargo build --release --locked -p muster-bench
	@$(TARGET)/release/muster-bench million --muster $(RELEASE) --sessions $(N) --minutes $(MINUTES) --rate $(RATE)

CARGO_DENY := $(or $(shell command -v cargo-deny),$(TOOLS)/bin/cargo-deny)
$(TOOLS)/bin/cargo-deny:
	cargo install --locked --debug --root $(TOOLS) cargo-deny@0.19.0

# cargo-deny fetches the advisories with git, which can take them from a local clone.
LOCAL_ADVISORIES = GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.$(abspath $(ADVISORIES)).insteadOf GIT_CONFIG_VALUE_0=https://github.com/RustSec/advisory-db

.PHONY: audit
audit: needs $(CARGO_DENY) ## Check the dependencies for advisories, licences and bans; ADVISORIES= names a local clone of RustSec's advisory-db
	$(if $(ADVISORIES),$(LOCAL_ADVISORIES)) $(CARGO_DENY) check
