# The benchmarks. The root Makefile includes this file.

# BENCH= names a load generator that is already built.
.PHONY: generator
generator: needs
	$(if $(filter file,$(origin BENCH)),cargo build --profile $(PROFILE) --locked -p muster -p muster-bench --bin muster-bench)

RUNS  ?= 3
TIME  ?= 1.2
IDLE  ?= 2000
CASES ?=
ARCHIVE ?= 100000
HOSTED ?= 100
BENCH_SERVERS := muster-sqlite muster-postgres muster-3-postgres muster-9-postgres muster muster-3 muster-mam muster-domains muster-hosted floor \
  $(if $(filter ejabberd,$(PEERS)),ejabberd-postgres ejabberd-3-postgres ejabberd ejabberd-mam) $(if $(filter prosody,$(PEERS)),prosody-files prosody prosody-mam)

# The peers are newer than those of the system, so a comparison runs in a Debian root of its own.
WITH_PEERS = $(SUDO) env DEBIAN_MIRROR=$(DEBIAN_MIRROR) tests/bench/with-peers $(TOOLS)/peers $(dir $(BENCH) $(or $(MUSTER),$(RELEASE)) $(BEFORE)) --

.PHONY: needs-peers
needs-peers:
	$(call need,command -v debootstrap && command -v unshare,debootstrap debian-archive-keyring util-linux)

# CPU quotas need root.
.PHONY: bench
bench: $(if $(MUSTER),,build) generator needs-$(if $(PEERS),peers,postgres) ## Measure Muster beside a bare relay and PEERS="ejabberd prosody"; CASES=capacity,chat RUNS=3 TIME=1.2 USERS=200 CONTACTS=mostly-offline IDLE=2000 ARCHIVE=100000 HOSTED=100 MUSTER=
	@trap '$(SUDO) chown -f --reference=. var && $(SUDO) chown -fR --reference=. var/bench var/bench-results || true' EXIT; \
	  $(if $(PEERS),$(WITH_PEERS),$(SUDO)) $(BENCH) compare --muster $(or $(MUSTER),$(RELEASE)) --runs $(RUNS) --seconds $(TIME) --users $(or $(USERS),200) --idle $(IDLE) \
	  --archive $(ARCHIVE) --domains $(HOSTED) $(if $(CONTACTS),--contacts $(CONTACTS)) $(if $(CASES),--cases $(CASES)) $(addprefix --servers ,$(BENCH_SERVERS))

SCALE ?= 1
SERVERS ?= sqlite postgres cluster redis

# The control group that counts the CPU time needs root.
.PHONY: bench-wide
bench-wide: $(if $(MUSTER),,build) generator $(if $(PEERS),needs-peers,needs-postgres needs-redis) ## Time each feature at two sizes, beside PEERS="ejabberd prosody"; FEATURES=room,roster SERVERS=sqlite SCALE=1 RUNS=3 MUSTER= BEFORE=
	@trap '$(SUDO) chown -f --reference=. var && $(SUDO) chown -fR --reference=. var/bench var/bench-results || true' EXIT; \
	  $(if $(PEERS),$(WITH_PEERS),$(SUDO)) $(BENCH) wide --muster $(or $(MUSTER),$(RELEASE)) --runs $(RUNS) --scale $(SCALE) \
	  $(if $(BEFORE),--before $(BEFORE)) $(if $(FEATURES),--features $(FEATURES)) $(addprefix --servers ,$(SERVERS) $(PEERS))

COUNTS_DIR := $(abspath $(TARGET))/counts
CALLGRIND  := valgrind -q --tool=callgrind --collect-atstart=no --toggle-collect=*::meter::poll_nodes --dump-before=*::meter::dump_profile
# By default glibc merges free blocks now and then, which changes a small count by up to a tenth. With these settings it reuses them, as jemalloc does.
STEADY_MALLOC := GLIBC_TUNABLES=glibc.malloc.tcache_count=65535:glibc.malloc.mxfast=0

.PHONY: bench-counts
bench-counts: needs needs-postgres web ## Compare instructions, allocations, frames and store requests of single operations with their baseline; COUNTS=write replaces it
	$(call need,command -v valgrind,valgrind)
	rm -rf $(COUNTS_DIR) && mkdir -p $(COUNTS_DIR)
	$(STEADY_MALLOC) COUNTS=$(COUNTS) CALLGRIND_OUT=$(COUNTS_DIR)/out RUSTC_WORKSPACE_WRAPPER= $(TEST) --config .cargo/optimised.toml --test counts \
	  --config "target.'cfg(all())'.runner = '$(CALLGRIND) --callgrind-out-file=$(COUNTS_DIR)/out'" -- --nocapture
	COUNTS=$(COUNTS) PHONES=1 RUSTC_WORKSPACE_WRAPPER= $(TEST) --config .cargo/optimised.toml --test counts -- --nocapture
	cargo test --locked -p muster-storage --lib -- --nocapture postgres::tests::sizes

# `make test-long T=NAME` runs the target long-NAME. No workflow runs these, because a shared runner gives no stable figures.
.PHONY: long-bench-import
long-bench-import: $(if $(MUSTER),,build) ## Import ACCOUNTS=100000 with MESSAGES=10000000 from FORMAT=prosody-files, twice
	@mkdir -p $(TARGET)
	python3 -B tests/import/benchmark.py $(or $(MUSTER),$(RELEASE)) --directory $(TARGET) \
	  --format $(or $(FORMAT),prosody-files) --accounts $(or $(ACCOUNTS),100000) --messages $(or $(MESSAGES),10000000)

.PHONY: long-bench-parts
long-bench-parts: needs ## Measure what is hot by itself: parse, splice, write, envelope, ring, decision, slot log
	cargo bench --locked -p muster-proto -p muster-cluster -p muster-actors

.PHONY: long-bench-store
long-bench-store: needs needs-redis ## Measure writes and queries of SQLite and Redis; STORE_DIR= names the disk (/var/tmp)
	STORE_DIR=$(or $(STORE_DIR),/var/tmp) cargo bench --locked -p muster-storage --bench requests

.PHONY: long-bench-directory
long-bench-directory: needs-ldap $(if $(MUSTER),,build) ## Synchronise USERS (100000) in GROUPS (2000) from slapd, with photos of PHOTO_BYTES (0)
	$(call need,command -v python3 && command -v openssl,python3 openssl)
	tests/system/directory_bench.py $(or $(MUSTER),$(RELEASE)) var/bench-directory $(or $(USERS),100000) $(or $(GROUPS),2000) $(PHOTO_BYTES)

.PHONY: long-bench-growth
long-bench-growth: $(if $(MUSTER),,build) ## Lists, searches and subscriptions with SIZES (20000 200000 1000000) accounts
	$(call need,command -v python3,python3)
	tests/system/growth_bench.py $(or $(MUSTER),$(RELEASE)) var/bench-growth $(SIZES)

.PHONY: long-bench-sites
long-bench-sites: generator needs-redis $(if $(MUSTER),,build) ## Latency, throughput and memory of two sites beside their aims; MUSTER= names the binary, OTHER= an older one to compare with
	@$(BENCH) sites --muster $(or $(MUSTER),$(RELEASE)) $(if $(OTHER),--other $(OTHER))

.PHONY: long-bench-resumptions
long-bench-resumptions: generator needs-postgres $(if $(MUSTER),,build) ## The CPU time of a resumption at another node, with P-256 and RSA-3072, without and with TLS session tickets
	@$(BENCH) resumptions --muster $(or $(MUSTER),$(RELEASE))

LOAD_RUN = $(BENCH) run --muster $(or $(MUSTER),$(RELEASE)) --minutes $(MINUTES) --out var/bench-results/$(@:long-%=%)
PHONE_USERS := --phones --postgres --security starttls

.PHONY: long-bench-million
long-bench-million: $(if $(MUSTER),,build) generator needs-postgres ## N=1000000 bare sessions talk for MINUTES=5 at 60 % of their highest rate; then a node is killed and another is added
	MUSTER_LIMITS__IDLE_SECONDS_MAX=7200 MUSTER_ADMIN__LOGIN_HISTORY_DAYS=0 MUSTER_ARCHIVE__DEFAULT=never \
	  $(LOAD_RUN) --postgres --pipelined --sessions $(or $(N),1000000) $(if $(RATE),--rate $(RATE),--rate 500 --capacity-percent 60)

.PHONY: long-bench-phones
long-bench-phones: $(if $(MUSTER),,build) generator needs-postgres ## N=40000 devices of phone-like users talk beside SLEEPERS=500000; then a node is killed and another is added
	$(LOAD_RUN) $(PHONE_USERS) --sessions $(or $(N),40000) --sleepers $(or $(SLEEPERS),500000) --rate $(or $(RATE),100)

.PHONY: long-bench-threads
long-bench-threads: $(if $(MUSTER),,build) generator needs-postgres ## NODES=3 with 16 worker threads each; no thread may use over 15 % of its node's CPU time
	$(LOAD_RUN) $(PHONE_USERS) --nodes $(NODES) --threads 16 --thread-percent-max 15 --sessions $(or $(N),800) --rate $(or $(RATE),150)

.PHONY: long-drain
long-drain: $(if $(MUSTER),,build) generator ## Drain a node with N=200000 connections under load; `ulimit -Hn` must be at least N + 1000
	$(LOAD_RUN) --pipelined --drain --sessions $(or $(N),200000) --rate $(or $(RATE),2000)
