# The tests that `make test-all` adds to `make test`. Each part can be run by itself. The root Makefile includes this file.

OPTIMISED := --config .cargo/optimised.toml --features muster-simulation/sabotage,muster-tests/default
SERVER_FEATURES := --features muster/sabotage
BUILD_SERVER := $(BUILD) $(OPTIMISED) $(SERVER_FEATURES) --bin muster
# The crates in which `make test` ignores tests. Slow tests run several times faster in the optimised build.
TEST_IGNORED := cargo test --locked $(OPTIMISED) $(SERVER_FEATURES) $(addprefix -p ,muster muster-features muster-tests muster-dependencies) --tests
# The crates that `make test` leaves out: all except the default members of Cargo.toml.
TEST_OTHER_CRATES := $(TEST) $(OPTIMISED) $(addprefix --exclude ,muster muster-cluster muster-features muster-tests muster-tidy)

# Parts that are joined by + run at the same time. Chaos and clients mostly wait, and the other parts use the idle processors.
# With BUILT=1 the parts do not call cargo for their programs, because that call would wait for the compiler of another part.
.PHONY: test-rest
test-rest:
	@BUILT=1 tests/run needs-all needs-clients+test-programs test-chaos+test-interop+test-when-idle test-units+test-integration

.PHONY: quick
quick: needs web
ifndef BUILT
	$(BUILD_SERVER)
	$(LINK_QUICK)
endif

.PHONY: harness
harness: quick
	$(BUILD) $(OPTIMISED) --bin muster-chaos

.PHONY: needs-redis
needs-redis:
	$(call need,command -v redis-server,redis-server)

.PHONY: needs-ldap
needs-ldap:
	$(call need,command -v ldapmodify,ldap-utils)
	$(call need,command -v slapd || test -x /usr/sbin/slapd,slapd)

.PHONY: needs-pebble
needs-pebble:
	$(call need,command -v pebble && command -v python3 && command -v openssl,pebble python3 openssl)

.PHONY: needs-postgres
needs-postgres:
	$(call need,ls /usr/lib/postgresql/*/bin/initdb,postgresql)

.PHONY: needs-all
needs-all: needs web manifests check-upgrades

# The records between nodes, and the stored data. A change of these files needs the long test of upgrades, which writes their sums.
GOLDEN_SUMS := sha256sum actors/src/testing/golden/*.txt proto/features/src/tests/golden/*.txt

.PHONY: check-upgrades
check-upgrades:
	@sha256sum --check --quiet tests/released.sha256 || \
	  { echo "A file of a release has changed. Restore it, and follow the rules in proto/wire/src/lib.rs." >&2; exit 1; }
	@$(GOLDEN_SUMS) | cmp -s - tests/upgrades.sha256 || \
	  { echo "A golden file has changed. Run make test-long T=upgrades, and commit tests/upgrades.sha256." >&2; exit 1; }

.PHONY: needs-clients
needs-clients:
	tests/interop/install servers clients gateways federation
	tests/interop/run /dev/null none

.PHONY: test-programs
test-programs: needs web
	$(BUILD_SERVER) --bin muster-chaos
	$(LINK_QUICK)

# Real nodes go first. With a still lower priority, any other busy program would stop this part.
.PHONY: test-when-idle
test-when-idle:
	nice -n 5 $(TEST_OTHER_CRATES) --lib --test '*' --no-run
	nice -n 5 $(TEST_IGNORED) --no-run
	nice -n 5 $(MAKE) --no-print-directory test-simulation

.PHONY: test-units
test-units: needs web needs-ldap needs-redis needs-postgres
	$(call need,type -P kill && command -v python3,procps python3)
	$(TEST_OTHER_CRATES) --lib --no-fail-fast

# The scenes whose names begin with real_ belong to `make test-long T=real-scenes`.
.PHONY: test-integration
test-integration: quick needs-ldap needs-redis needs-postgres needs-pebble
	$(call need,command -v curl && command -v jq && command -v openssl,curl jq openssl)
	$(TEST_IGNORED) --no-fail-fast -- --ignored --skip ::real_
	SEEDS=100 $(TEST_OTHER_CRATES) --test '*' --no-fail-fast -- --skip seeds::every_history
	tests/system/allocator $(QUICK)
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
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/subscribers $(EACH_ONCE) --fault crash-each --load pairs,subscribers
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/platform $(EACH_ONCE) --fault crash --load pairs,rooms,platform
	$(UNTIMED) --federated --muster $(QUICK) --out $(TARGET)/chaos/federated --nodes 2 --load pairs --fault apart,crash --seed 1 --minutes 0.05
	$(UNTIMED) --federated --muster $(QUICK) --out $(TARGET)/chaos/external $(EACH_ONCE) --nodes 1 --load pairs --fault server-crash,component-crash
	$(CHAOS) prove --minutes 0.35 --muster $(QUICK) --out $(TARGET)/chaos/prove
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/poison $(EACH_ONCE) --fault poison --load pairs,rooms
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/outage $(EACH_ONCE) --fault outage-crash,crash-all
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/restart $(EACH_ONCE) --fault restart-all --nodes 1
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/stalled $(EACH_ONCE) --fault stalled-stop,cut-stop --load pairs,rooms
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/drained $(EACH_ONCE) --fault drain-crash,backup-restore --nodes 2
	$(UNTIMED) --muster $(QUICK) --out $(TARGET)/chaos/provider $(EACH_ONCE) --fault import-restore --load pairs,rooms
	$(SMALL_SITES) --muster $(QUICK) --out $(TARGET)/chaos/sites --fault site-cut-crash --outage-seconds 6 --load pairs,rooms,churn

.PHONY: test-interop
test-interop: quick
	tests/interop/run $(QUICK)
	node tests/interop/backoff.mjs
	$(MIGRATION) prosody-files live changes

# The test of the import uses the Python environment of test-interop.
MIGRATION = $(TARGET)/interop/venv/bin/python -B tests/import/migration.py $(or $(MUSTER),$(QUICK))

# In thousands, or one of them aloud with what its nodes log.
.PHONY: simulate
simulate: needs web ## Play SEEDS (2000) histories of a whole cluster from FIRST (0), or replay one: SEED=n. SITES=3: histories of three sites
	$(if $(SEED),SEED=$(SEED)) $(if $(SEEDS),SEEDS=$(SEEDS)) $(if $(FIRST),FIRST=$(FIRST)) \
	  SITES=$(SITES) $(TEST) $(if $(SEED),,$(OPTIMISED)) --test simulation every_history -- --nocapture

.PHONY: fuzz
fuzz: needs web ## Try random words for SECONDS (60) for each kind
	FUZZ_SECONDS=$(or $(SECONDS),60) $(TEST) $(OPTIMISED) --test scenes -- --ignored fuzz
	FUZZ_SECONDS=$(or $(SECONDS),60) cargo test --locked --no-default-features $(addprefix -p muster-,dependencies cluster storage actors sites ldap base identity diagnosis) --lib fuzz

# libFuzzer needs only this instrumentation, which stable Rust has. With --target, build scripts do not get the flags.
SANCOV := -Cpasses=sancov-module $(addprefix -Cllvm-args=-sanitizer-coverage-,level=3 inline-8bit-counters pc-table trace-compares)

.PHONY: fuzz-xml
fuzz-xml: needs ## Fuzz parse, tree and write by coverage, with an allocation limit, for SECONDS (60); INPUT=file replays a finding
	$(call need,command -v c++,g++)
	@mkdir -p $(TARGET)/fuzz/corpus && cp Cargo.lock proto/fuzz/
	RUSTFLAGS="$(SANCOV)" cargo run --manifest-path proto/fuzz/Cargo.toml --target-dir $(TARGET)/fuzz --target host-tuple -- \
	  -max_total_time=$(or $(SECONDS),60) -max_len=1024 -timeout=20 -entropic_scale_per_exec_time=1 -artifact_prefix=$(TARGET)/fuzz/ \
	  $(or $(INPUT),$(TARGET)/fuzz/corpus proto/fuzz/seeds)
