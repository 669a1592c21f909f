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
$(if $(word 2,$(abspath $(TARGET))),$(error The path "$(abspath $(TARGET))" contains a space. Move the checkout, and run make again))
# The latest development build of the server: from `make up` without optimisation, or from the tests with optimisation.
QUICK   := $(TARGET)/quick/muster
CHAOS   := $(TARGET)/debug/muster-chaos
# The profile of `make build`. `make release` uses `published`.
PROFILE := release
RELEASE := $(TARGET)/$(PROFILE)/muster
BENCH   := $(TARGET)/$(PROFILE)/muster-bench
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
OPTIMISED    := --config .cargo/optimised.toml --features muster/sabotage,muster-simulation/sabotage,muster-tests/real-nodes
NEXT_VERSION := $(PLAIN) --config .cargo/next-version.toml --features muster/next-version,muster-simulation/next-version
SUDO    := $(if $(filter 0,$(shell id -u)),,sudo)
# Installs the Debian packages $(2) if the command $(1) fails, and disables their services $(3).
need = @$(if $(3),SERVICES="$(3)") tests/need "$(1)" $(2)

.PHONY: help
help: ## Show this
	@grep -hE '^[a-z-]+:.*##' Makefile | sed -E 's/:.*## /\t/' | expand -t 17
	@echo "Variables of up: NODES=$(NODES) SITES=$(SITES) STORE=sqlite|redis|postgres DIRECTORY=ldap DOMAIN=$(DOMAIN) DIR=$(DIR) PORT=$(PORT) PLAINTEXT=1 DETACH=1 \
	  COMPONENTS=\"gateway bot\" PEERS=other.example=127.0.0.1:6229"

.PHONY: needs
needs:
	@command -v cargo >/dev/null || { echo "Rust is missing. Install it from https://rustup.rs, and open a new shell." >&2; exit 1; }
	$(call need,command -v cc && command -v pkill && command -v pkg-config && pkg-config --exists openssl,gcc libc6-dev pkgconf libssl-dev procps)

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
build: needs web ## Build the server for production, target/release/muster, and its load generator
	cargo build --profile $(PROFILE) --locked -p muster -p muster-bench

# BENCH= names a load generator that is already built.
.PHONY: generator
generator: needs
	$(if $(filter file,$(origin BENCH)),cargo build --profile $(PROFILE) --locked -p muster -p muster-bench --bin muster-bench)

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

# Gather the files of the chat for browsers.
.PHONY: web
web: $(WEB)/chat/chat.html.gz

$(WEB)/chat/chat.html.gz: $(wildcard node/web/*.* node/web/chat/*)
	$(call need,command -v node && command -v npm,nodejs npm ca-certificates)
	@printf '%s\n' v18.17 "$$(node --version)" | sort -VC || \
	  { echo "The web chat needs Node.js 18.17 or newer, and this is $$(node --version). Install a newer one, and run make again." >&2; exit 1; }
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
	@[ -x $(QUICK) ] || { echo "Nothing to stop: make up has not run here."; exit; }; exec $(QUICK) down --dir $(DIR)

# Parts that are joined by + run at the same time. Chaos and clients mostly wait, and the other parts use the idle processors.
# With BUILT=1 the parts do not call cargo for their programs, because that call would wait for the compiler of another part.
.PHONY: test
test: ## Run all tests except the separate ones in docs/testing.md
	@BUILT=1 tests/run needs-all needs-clients+test-programs test-chaos+test-clients+test-when-idle test-units+test-integration

.PHONY: test-fast
test-fast: ## The same without long simulations, chaos, and the clients of other projects
	@tests/run check-format test-units test-integration

.PHONY: test-long
test-long: $(if $(filter test-long,$(MAKECMDGOALS)),$(addprefix long-,$(T))) ## Run the separate test or benchmark T, or list them without T; MUSTER= names another binary
	@$(if $(T),true,sed -nE 's/^long-([a-z-]+):.*## /\1\t/p' tests/long.mk | sort | expand -t 18)

# The directories of the crates that `make t` tests. By default: the features, and the scenes.
IN := proto/features tests
package = -p $(or $(shell sed -n '2s/^name = "\(.*\)"$$/\1/p' $(1)/Cargo.toml),$(error IN=$(1) is not the directory of a crate))

.PHONY: t
t: needs web ## Run the tests whose names contain T in the crates IN, without lints: make t T=blocking, make t IN=actors T=replica
	@set -o pipefail; cargo test --locked $(PLAIN) -p muster-dependencies $(foreach crate,$(IN),$(call package,$(crate))) --tests -q -- $(T) | \
	  awk '{ print; fflush() } /^running [1-9]/ { ran = 1 } END { if (!ran) print "No test ran in $(IN). Check T and IN."; exit !ran }'

# The parts of `make test`. Each can be run by itself.
.PHONY: needs-all
needs-all: needs web manifests check-format check-upgrades

# The records between nodes, and the stored data. A change of these files needs the long test of upgrades, which writes their sums.
GOLDEN_SUMS := sha256sum actors/src/testing/golden/*.txt proto/features/src/tests/golden/*.txt

.PHONY: check-upgrades
check-upgrades:
	@sha256sum --check --quiet tests/released.sha256 || \
	  { echo "A file of a release has changed. Restore it, and follow the rules in proto/wire/src/lib.rs." >&2; exit 1; }
	@$(GOLDEN_SUMS) | cmp -s - tests/upgrades.sha256 || \
	  { echo "A golden file has changed. Run make test-long T=upgrades, and commit tests/upgrades.sha256." >&2; exit 1; }

.PHONY: needs-clients
needs-clients: needs-ldap needs-redis needs-postgres needs-pebble
	tests/interop/run /dev/null none

.PHONY: test-programs
test-programs: needs web
	$(BUILD) $(OPTIMISED) --bin muster --bin muster-chaos --bin muster-sabotaged
	$(LINK_QUICK)

# Real nodes go first. With a still lower priority, any other busy program would stop this part.
.PHONY: test-when-idle
test-when-idle:
	nice -n 5 $(TEST) $(OPTIMISED) --lib --bin muster --test '*' --no-run
	nice -n 5 $(MAKE) --no-print-directory test-simulation

.PHONY: test-units
test-units: needs web needs-ldap needs-redis needs-postgres
	$(call need,type -P kill && command -v python3,procps python3)
	$(TEST) $(OPTIMISED) --lib --bin muster --no-fail-fast

.PHONY: test-integration
test-integration: quick needs-ldap needs-redis needs-postgres needs-pebble
	$(call need,command -v curl && command -v jq && command -v openssl,curl jq openssl)
	SEEDS=100 $(TEST) $(OPTIMISED) --test '*' --no-fail-fast -- --skip seeds::every_history
	tests/system/certificates.py $(QUICK) first
	tests/system/release_backups.py $(QUICK)

.PHONY: test-simulation
test-simulation: needs web
	SEEDS=500 $(TEST) $(OPTIMISED) --test simulation every_history -- --nocapture
	SITES=3 SEEDS=10 $(TEST) $(OPTIMISED) --test simulation every_history

EACH_ONCE := --seed 1 --minutes 0.01 --factor 0.4
# Time limits only detect hangs here. `make chaos` and `make abuse` check the real ones.
UNTIMED   := $(CHAOS) run --latency 10000

SMALL_SITES := $(UNTIMED) $(EACH_ONCE) --sites 3 --nodes 2

.PHONY: test-chaos
test-chaos: $(if $(BUILT),,test-programs) quick needs-redis
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos --seed 1 --minutes 1.2
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/abuse --seed 1 --minutes 0.35 --fault calm --load pairs,rooms,abuse
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/sleepers $(EACH_ONCE) --fault crash --load pairs,sleepers
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/platform $(EACH_ONCE) --fault crash --load pairs,rooms,platform
	$(UNTIMED) --federated --muster $(QUICK) --out $(TARGET)/chaos/federated --nodes 2 --load pairs --fault apart,crash --seed 1 --minutes 0.05
	$(CHAOS) prove --minutes 0.35 --muster $(TARGET)/debug/muster-sabotaged --out $(TARGET)/chaos/prove
	$(UNTIMED) --muster $(TARGET)/debug/muster-sabotaged --out $(TARGET)/chaos/poison $(EACH_ONCE) --fault poison --load pairs,rooms
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/outage $(EACH_ONCE) --fault outage-crash,crash-all
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/restart $(EACH_ONCE) --fault restart-all --nodes 1
	$(SMALL_SITES) --muster $(QUICK) --out $(TARGET)/chaos/sites --fault site-cut-crash --outage-seconds 6 --load pairs,rooms,churn

.PHONY: test-clients
test-clients: test-interop test-browser

.PHONY: test-interop
test-interop: quick
	tests/interop/run $(QUICK)
	$(MIGRATION) prosody-files changes

# The test of the import uses the Python environment of test-interop.
MIGRATION = $(TARGET)/interop/venv/bin/python -B tests/import/migration.py $(or $(MUSTER),$(QUICK))

# The dashboard and the web chat in Chromium, while nodes are killed.
.PHONY: test-browser
test-browser: quick
	tests/interop/browser $(QUICK)

# In thousands, or one of them aloud with what its nodes log.
.PHONY: simulate
simulate: needs web ## Play SEEDS (2000) histories of a whole cluster from FIRST (0), or replay one: SEED=n. SITES=3: histories of three sites
	$(if $(SEED),SEED=$(SEED)) $(if $(SEEDS),SEEDS=$(SEEDS)) $(if $(FIRST),FIRST=$(FIRST)) \
	  SITES=$(SITES) $(TEST) $(if $(SEED),$(PLAIN),$(OPTIMISED)) --test simulation every_history -- --nocapture

.PHONY: fuzz
fuzz: needs web ## Try random words for SECONDS (60) for each kind
	FUZZ_SECONDS=$(or $(SECONDS),60) $(TEST) $(OPTIMISED) --test scenes fuzz
	FUZZ_SECONDS=$(or $(SECONDS),60) cargo test --locked --no-default-features $(addprefix -p muster-,dependencies cluster storage actors sites ldap runtime admin) --lib fuzz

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
check: check-format check-upgrades check-workflows web manifests ## Check format, lints, house rules, documentation, manifests and workflows; STRICT=1 also audits, and skips nothing
	$(CLIPPY) cargo check --workspace --all-targets --features muster-tests/real-nodes --locked
	$(TEST) $(PLAIN) -q --test tidy
	$(CLIPPY) RUSTDOCFLAGS="-D warnings" cargo doc -q --workspace --lib --examples --no-deps --document-private-items --locked
	$(if $(STRICT),$(MAKE) --no-print-directory audit)

.PHONY: check-workflows
check-workflows:
	@if command -v actionlint >/dev/null && command -v zizmor >/dev/null; then actionlint && zizmor --quiet --offline .github; \
	  else echo "workflows were not checked: actionlint or zizmor is not installed"; [ -z "$(STRICT)" ]; fi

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
	node/image/build $(IMAGE_ROOT) $(VERSION) $(ARCH) $(IMAGE_ARCHIVE)
	cp $(IMAGE_ROOT)/usr/local/share/muster/sbom.cdx.json $(IMAGE_ARCHIVE:.oci.tar=.cdx.json)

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

PEERS ?=
RUNS  ?= 3
TIME  ?= 1.2
IDLE  ?= 2000
CASES ?=
ARCHIVE ?= 100000
HOSTED ?= 100
BENCH_SERVERS := muster-sqlite muster-postgres muster-3-postgres muster-9-postgres muster muster-3 muster-mam muster-domains muster-hosted floor \
  $(if $(filter ejabberd,$(PEERS)),ejabberd-postgres ejabberd-3-postgres ejabberd-9-postgres ejabberd ejabberd-mam) $(if $(filter prosody,$(PEERS)),prosody-files prosody prosody-mam)

# The peers are newer than those of the system, so a comparison runs in a Debian root of its own.
WITH_PEERS = $(SUDO) env DEBIAN_MIRROR=$(DEBIAN_MIRROR) tests/bench/with-peers $(TOOLS)/peers $(dir $(BENCH) $(or $(MUSTER),$(RELEASE))) --

.PHONY: needs-peers
needs-peers:
	$(call need,command -v debootstrap && command -v unshare,debootstrap debian-archive-keyring util-linux)

# CPU quotas need root.
.PHONY: bench
bench: $(if $(MUSTER),,build) generator needs-$(if $(PEERS),peers,postgres) ## Measure Muster beside a bare relay and PEERS="ejabberd prosody"; CASES=capacity,chat RUNS=3 TIME=1.2 USERS=200 IDLE=2000 ARCHIVE=100000 HOSTED=100 MUSTER=
	@trap '$(SUDO) chown -f --reference=. var && $(SUDO) chown -fR --reference=. var/bench var/bench-results || true' EXIT; \
	  $(if $(PEERS),$(WITH_PEERS),$(SUDO)) $(BENCH) compare --muster $(or $(MUSTER),$(RELEASE)) --runs $(RUNS) --seconds $(TIME) --users $(or $(USERS),200) --idle $(IDLE) \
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

COUNTS_DIR := $(abspath $(TARGET))/counts
CALLGRIND  := valgrind -q --tool=callgrind --collect-atstart=no --toggle-collect=*::meter::poll_nodes --dump-before=*::meter::dump_profile

.PHONY: bench-counts
bench-counts: needs needs-postgres web ## Compare instructions, allocations, frames and store requests of single operations with their baseline; COUNTS=write replaces it
	$(call need,command -v valgrind,valgrind)
	rm -rf $(COUNTS_DIR) && mkdir -p $(COUNTS_DIR)
	COUNTS=$(COUNTS) CALLGRIND_OUT=$(COUNTS_DIR)/out RUSTC_WORKSPACE_WRAPPER= $(TEST) --config .cargo/optimised.toml --test counts \
	  --config "target.'cfg(all())'.runner = '$(CALLGRIND) --callgrind-out-file=$(COUNTS_DIR)/out'" -- --nocapture
	COUNTS=$(COUNTS) PHONES=1 RUSTC_WORKSPACE_WRAPPER= $(TEST) --config .cargo/optimised.toml --test counts -- --nocapture
	cargo test --locked -p muster-storage --lib -- --nocapture postgres::tests::sizes

CARGO_DENY := $(or $(shell command -v cargo-deny),$(TOOLS)/bin/cargo-deny)
$(TOOLS)/bin/cargo-deny:
	cargo install --locked --debug --root $(TOOLS) cargo-deny@0.19.0

# cargo-deny fetches the advisories with git, which can take them from a local clone.
LOCAL_ADVISORIES = GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.$(abspath $(ADVISORIES)).insteadOf GIT_CONFIG_VALUE_0=https://github.com/RustSec/advisory-db

.PHONY: audit
audit: needs $(CARGO_DENY) ## Check the dependencies for advisories, licences and bans; ADVISORIES= names a local clone of RustSec's advisory-db
	$(if $(ADVISORIES),$(LOCAL_ADVISORIES)) $(CARGO_DENY) check

include tests/long.mk
