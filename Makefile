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
NO_RATE_LIMITS ?=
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
# tests/dependencies makes cargo choose the same features for each development build, so the dependencies are compiled once.
BUILD   := cargo build --workspace --locked
TEST    := cargo test --workspace --locked
# The default features without jemalloc, which takes long to compile.
NO_JEMALLOC := --no-default-features --features muster-tests/default
SUDO    := $(if $(filter 0,$(shell id -u)),,sudo)
# Installs the Debian packages $(2) if the command $(1) fails.
need = @tests/need "$(1)" $(2)

RUST_MIN := $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
COMMON_TARGETS := up down test t check fix test-all chaos build install
DESCRIBE = sed -nE 's/^([a-z-]+):.*\#\# /  \1\t/p' $(MAKEFILE_LIST) | expand -t 19

.PHONY: help
help:
	@echo "Common targets:"
	@for target in $(COMMON_TARGETS); do $(DESCRIBE) | grep "^  $$target "; done
	@printf '\nOther targets:\n'
	@$(DESCRIBE) | grep -v -e '^  long-' $(foreach target,$(COMMON_TARGETS),-e '^  $(target) ')
	@echo
	@echo "Variables of up: NODES=$(NODES) SITES=$(SITES) STORE=sqlite|redis|postgres DIRECTORY=ldap DOMAIN=$(DOMAIN) DIR=$(DIR) PORT=$(PORT) PLAINTEXT=1 NO_RATE_LIMITS=1 DETACH=1 \
	  COMPONENTS=\"gateway bot\" PEERS=other.example=127.0.0.1:6229"

.PHONY: needs
needs:
	@command -v cargo >/dev/null || { echo "Rust is missing. Install it from https://rustup.rs, and open a new shell." >&2; exit 1; }
	@version=$$(rustc --version | cut -d ' ' -f 2); printf '%s\n' $(RUST_MIN) "$$version" | sort -VC || \
	  { echo "Muster needs Rust $(RUST_MIN) or newer, and this is $$version. Run \"rustup update stable\", or install Rust from https://rustup.rs." >&2; exit 1; }
	$(call need,command -v cc && command -v pkg-config && pkg-config --exists openssl,gcc libc6-dev pkgconf libssl-dev)

.PHONY: build
build: needs web ## Build the server for production, target/release/muster, and its load generator
	cargo build --profile $(PROFILE) --locked -p muster -p muster-bench

# Gather the files of the chat for browsers.
.PHONY: web
web: $(WEB)/chat/chat.html.gz

$(WEB)/chat/chat.html.gz: node/web/build $(wildcard node/web/*.* node/web/chat/*)
	$(call need,command -v node && command -v npm,nodejs npm ca-certificates)
	node/web/build $(WEB) $(OMEMO)

# Each call of cargo can replace the program in debug/ by another build.
LINK_QUICK := @mkdir -p $(dir $(QUICK)) && { [ $(QUICK) -ef $(TARGET)/debug/muster ] || ln -f $(TARGET)/debug/muster $(QUICK); }

# `muster up` prints a command with pkill.
.PHONY: demo
demo: needs web
	$(call need,command -v pkill,procps)
	cargo build --locked $(NO_JEMALLOC) --bin muster
	$(LINK_QUICK)

.PHONY: up
up: demo $(if $(filter redis postgres,$(STORE)),needs-$(STORE)) $(if $(filter ldap,$(DIRECTORY)),needs-ldap) ## Start a cluster with accounts romeo, juliet and admin; Ctrl-C stops it
	@exec $(QUICK) up --sites $(SITES) --nodes $(NODES) --store $(STORE) --domain $(DOMAIN) --dir $(DIR) --port $(PORT) $(if $(DIRECTORY),--directory $(DIRECTORY)) \
	  $(if $(filter-out 0,$(PLAINTEXT)),--plaintext) $(if $(filter-out 0,$(NO_RATE_LIMITS)),--no-rate-limits) $(if $(filter-out 0,$(DETACH)),--detach) \
	  $(if $(COMPONENTS),--components "$(COMPONENTS)") $(if $(PEERS),--peers "$(PEERS)")

.PHONY: down
down: ## Stop what `make up DETACH=1` started in DIR
	@[ -x $(QUICK) ] || { echo "Nothing to stop: make up has not run here."; exit; }; exec $(QUICK) down --dir $(DIR)

.PHONY: test
test: needs ## Run the tests that take minutes and need no other program; the same tests as `cargo test`
	@tests/run test-compile test-default
	@echo "make test-all also runs slow tests, tests with other programs, and fault injection. See TESTING.md."

.PHONY: test-compile
test-compile:
	cargo test --locked $(NO_JEMALLOC) --no-run

.PHONY: test-default
test-default:
	cargo test --locked $(NO_JEMALLOC) --no-fail-fast -- --quiet

.PHONY: test-all
test-all: web ## Run `make test` and then all other tests that CI runs; installs databases and XMPP clients
	@$(MAKE) --no-print-directory test
	@$(MAKE) --no-print-directory test-rest

# The directories of the crates that `make t` tests. By default: the features, and the scenes.
IN := proto/features tests
# `make t` also runs ignored tests, except these tests of `make test-long`.
LONG_TESTS := contract::external crowds::a_delivery_in_a_very_large_room
package = -p $(or $(shell sed -n '2s/^name = "\(.*\)"$$/\1/p' $(1)/Cargo.toml),$(error IN=$(1) is not the directory of a crate))

.PHONY: t
t: needs ## Run the tests whose names contain T in the crates IN: make t T=blocking, make t IN=actors T=replica
	@set -o pipefail; CARGO_INCREMENTAL=1 cargo test --locked --no-default-features -p muster-dependencies $(foreach crate,$(IN),$(call package,$(crate))) --tests -q -- \
	  --include-ignored $(addprefix --skip ,$(LONG_TESTS)) $(T) | \
	  awk '{ print; fflush() } /^running [1-9]/ { ran = 1 } END { if (!ran) print "No test ran in $(IN). Check T and IN."; exit !ran }'

include node/package/package.mk k8s/chart.mk chaos/chaos.mk tests/tidy/check.mk tests/all.mk tests/long.mk tests/bench/bench.mk
