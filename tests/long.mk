# The tests that `make test-all` leaves out. `make test-long T=NAME` runs the target long-NAME.

.PHONY: test-long
test-long: $(if $(filter test-long,$(MAKECMDGOALS)),$(addprefix long-,$(T))) ## Run the separate test or benchmark T, or list them without T; MUSTER= names another binary
	@$(if $(T),true,sed -nE 's/^long-([a-z-]+):.*## /\1\t/p' $(MAKEFILE_LIST) | sort | expand -t 18)

# The build for tests of upgrades. It compiles for longer than it runs, so it is not optimised.
NEXT_VERSION := $(NO_JEMALLOC) --features muster/next-version,muster-simulation/next-version

.PHONY: next-version
next-version: needs web
	cargo build --workspace --locked $(NEXT_VERSION) --bin muster-next --test simulation

.PHONY: long-upgrades
long-upgrades: harness next-version ## Upgrade and downgrade a real cluster, and play SEEDS=20 histories with two versions
	$(UNTIMED) --muster $(QUICK) --other $(TARGET)/debug/muster-next --fault upgrade --out $(TARGET)/chaos/upgrade --seed 1 --minutes 0.1
	SEEDS=$(SEEDS) $(TEST) $(NEXT_VERSION) --test simulation upgrades::
	$(GOLDEN_SUMS) >tests/upgrades.sha256

# The commit of the last version that tests/released.sha256 has frozen.
LAST_RELEASE := 0186993f
FROM_RELEASE = $(UNTIMED) $(EACH_ONCE) --muster $(OLDER)/target/quick/muster --other $(QUICK) --load pairs,rooms,offline

.PHONY: long-last-release
long-last-release: harness needs-redis needs-postgres ## Upgrade three nodes and a single server from the last release under load, on SQLite, PostgreSQL and Redis
	$(MAKE) build-older UPGRADE_FROM=$(LAST_RELEASE)
	set -e; for store in sqlite postgres redis; do \
	  $(FROM_RELEASE) --store $$store --out $(TARGET)/chaos/last-release-$$store --fault upgrade; \
	  $(FROM_RELEASE) --store $$store --out $(TARGET)/chaos/last-release-$$store-single --fault upgrade-all --nodes 1; \
	done
	tests/system/release_backups.py $(QUICK)

.PHONY: long-fuzz-import
long-fuzz-import: needs web ## Mutate exports for SECONDS (60) for each reader of the import: XML, Lua, Erlang and SQL; SEED=
	FUZZ_SECONDS=$(or $(SECONDS),60) FUZZ_SEED=$(SEED) $(TEST) $(OPTIMISED) --lib -- tests::linear::fuzz --nocapture --test-threads 1

.PHONY: long-model
long-model: needs ## Explore the orders of events of views, replicas, handovers and duplicates with a model checker
	$(BUILD) $(OPTIMISED) --features muster-model/check --bin muster-model
	$(TARGET)/debug/muster-model

.PHONY: long-package
long-package: $(if $(BUILT),,deb archive) ## Run lintian, follow docs/install.md and docs/cluster.md in a clean Debian, upgrade and roll back, as root; PREVIOUS= names an older package
	$(call need,command -v lintian,lintian)
	lintian --fail-on error,warning $(DEB)
	$(call need,command -v debootstrap && command -v systemd-nspawn && command -v pebble && command -v dnsmasq && command -v ip && command -v curl \
	  && command -v jq && command -v python3 && command -v chromium && dpkg -s lua-unbound,debootstrap systemd-container pebble dnsmasq-base iproute2 curl jq python3 chromium lua-unbound)
	$(call need,command -v prosody,prosody)
	tests/interop/install browser
	$(SUDO) env DEBIAN_MIRROR=$(DEBIAN_MIRROR) tests/package/run $(DEB) $(DIST)/$(ARCHIVE_NAME).tar.gz $(TARGET)/package $(TARGET)/browser/node_modules
	$(SUDO) tests/package/upgrade $(or $(PREVIOUS),$(DEB)) $(DEB) $(TARGET)/package

OUTAGE_SECONDS ?= 600
OUTAGES := store-outage,outage-crash,outage-crash-all,crash-all$(if $(filter sqlite,$(STORE)),$(,)disk-outage)

.PHONY: long-outages
long-outages: harness $(if $(filter redis% postgres,$(STORE)),needs-$(STORE:-cluster=)) ## Outages of STORE for OUTAGE_SECONDS (600) each, with and without deaths of nodes
	$(CHAOS) run --muster $(QUICK) --out var/outages $(EACH_ONCE) --store $(STORE) --fault $(OUTAGES) --outage-seconds $(OUTAGE_SECONDS)

IMPAIRMENTS := node-disk-full,node-no-descriptors,all-starved$(if $(filter redis postgres,$(STORE)),$(,)node-no-store$(,)node-starved)

.PHONY: long-impaired
long-impaired: harness $(if $(filter redis% postgres,$(STORE)),needs-$(STORE:-cluster=)) ## One node lacks disk space, descriptors, STORE or processor time, or all lack that time; a minute each
	$(CHAOS) run --muster $(QUICK) --out var/impaired $(EACH_ONCE) --store $(STORE) --fault $(IMPAIRMENTS)

OVERLOADS := kill "kill --rsa" drain slow pause store logins resume

.PHONY: long-overload
long-overload: $(if $(MUSTER),,build) needs-postgres ## Overload four nodes with CPU quotas and 10,000 impatient clients, as root; OVERLOADS= OPTIONS=
	$(call need,command -v openssl,openssl)
	$(BUILD) $(OPTIMISED) --bin muster-chaos
	failed=; for fault in $(OVERLOADS); do \
	  $(SUDO) $(UNTIMED) --muster $(or $(MUSTER),$(RELEASE)) --out "var/overload/$${fault// /}" --nodes 4 --store postgres --minutes 0 \
	    --fault overload-$$fault $(OPTIONS) || failed+=" $$fault"; done; [ -z "$$failed" ] || { echo "Failed:$$failed"; false; }

.PHONY: long-store
long-store: needs ## The storage contract against your server: URL=postgres://… (an empty database) or redis://HOST:PORT; PASSWORD_FILE= TLS=1 CA= CERTIFICATE= KEY= REDIS_USER=
	STORE_URL='$(URL)' STORE_PASSWORD_FILE='$(abspath $(PASSWORD_FILE))' STORE_TLS='$(TLS)' STORE_CA='$(abspath $(CA))' \
		STORE_CERTIFICATE='$(abspath $(CERTIFICATE))' STORE_KEY='$(abspath $(KEY))' STORE_USERNAME='$(REDIS_USER)' \
		cargo test --locked -p muster-storage --lib -- --ignored contract::external

.PHONY: long-databases
long-databases: $(if $(MUSTER),,quick) needs-postgres ## The storage contract and a chat on PostgreSQL 18, PgBouncer and Valkey, with renewed certificates
	$(call need,command -v pgbouncer && command -v openssl,pgbouncer openssl)
	tests/conda postgresql=18 $(TOOLS)/postgresql
	tests/conda valkey-server $(TOOLS)/valkey
	python3 -B tests/system/databases.py $(or $(MUSTER),$(QUICK)) $(TOOLS)/postgresql $(TOOLS)/valkey cargo test --locked -p muster-storage --lib --

SITE_FAULTS := site-short-cut,site-cut,site-one-way,site-pair-cut,site-flap,site-long-cut,site-cut-crash,site-cut-restart,site-death
SITE_FAULTS := $(SITE_FAULTS),site-move,site-move-crash,site-same-name,site-calm,drain,restart-all,upgrade

.PHONY: long-site-faults
long-site-faults: test-programs next-version $(if $(filter postgres,$(STORE)),needs-postgres) ## Each fault between three sites once, and servers whose sites are broken on purpose; STORE=sqlite|postgres
	$(SMALL_SITES) --muster $(QUICK) --store $(STORE) --out var/site-faults/each --fault $(SITE_FAULTS) --other $(TARGET)/debug/muster-next
	$(SMALL_SITES) --muster $(QUICK) --store $(STORE) --out var/site-faults/outbox-full --fault site-outbox-full
	$(SMALL_SITES) --muster $(QUICK) --store $(STORE) --out var/site-faults/loss --fault site-loss
	$(CHAOS) prove --sites --muster $(QUICK) --out var/site-faults/prove

.PHONY: long-directory-faults
long-directory-faults: harness needs-ldap ## Kill and suspend the servers of an LDAP directory under load
	$(CHAOS) run --muster $(or $(MUSTER),$(QUICK)) --out var/directory-faults $(EACH_ONCE) --fault directory-killed,directory-paused,directory-lost

SAMBA_PACKAGES := samba samba-ad-provision samba-dsdb-modules samba-vfs-modules

.PHONY: long-samba
long-samba: $(if $(MUSTER),,quick) ## A reset, a disabling and an expiry in a real Active Directory of Samba end sessions and tokens, as root
	$(call need,dpkg -s $(SAMBA_PACKAGES) && command -v ip && command -v openssl,$(SAMBA_PACKAGES) iproute2 openssl)
	$(SUDO) env PATH="$$PATH:/usr/sbin" unshare --net python3 -B tests/system/samba.py $(or $(MUSTER),$(QUICK))

.PHONY: long-deployment
long-deployment: $(if $(MUSTER),,quick) ## Break each part of the reference deployment on Debian 13 under load, as root; FAULTS= UPGRADE_TO=
	$(call need,command -v debootstrap && command -v envsubst && command -v ip && command -v openssl,debootstrap debian-archive-keyring gettext-base iproute2 openssl)
	$(BUILD) $(OPTIMISED) --bin muster-chaos
	$(SUDO) env DEBIAN_MIRROR=$(DEBIAN_MIRROR) tests/deployment/debian $(TARGET)/deployment
	$(SUDO) env FAULTS=$(FAULTS) UPGRADE_TO=$(UPGRADE_TO) python3 -B tests/deployment/run.py $(or $(MUSTER),$(QUICK)) $(CHAOS) $(TARGET)/deployment var/deployment

.PHONY: long-bare
long-bare: ## Follow the README in minimal roots of DEBIAN="bookworm trixie", as root and as another user; needs root
	$(call need,command -v debootstrap && command -v unshare,debootstrap debian-archive-keyring util-linux)
	$(SUDO) env DEBIAN_MIRROR=$(DEBIAN_MIRROR) tests/bare "$$(rustc --print sysroot)" $(TARGET)/bare $(or $(DEBIAN),bookworm trixie)

.PHONY: long-soak
long-soak: $(if $(MUSTER),,build) needs-postgres ## Memory, descriptors and rows stay level for SOAK_MINUTES=120, with a kill or a restart in each minute
	$(call need,command -v python3,python3)
	mkdir -p var && python3 -B tests/system/soak.py $(or $(MUSTER),$(RELEASE)) $(or $(SOAK_MINUTES),120) var/soak.jsonl

ARM64 := aarch64-unknown-linux-gnu

.PHONY: arm64-program
arm64-program: needs web
	$(SUDO) dpkg --add-architecture arm64
	$(call need,command -v aarch64-linux-gnu-gcc && command -v qemu-aarch64 && dpkg -s libssl-dev:arm64,gcc-aarch64-linux-gnu libc6-dev-arm64-cross libssl-dev:arm64 qemu-user)
	rustup target add $(ARM64)
	PKG_CONFIG_ALLOW_CROSS=1 PKG_CONFIG_LIBDIR=/usr/lib/aarch64-linux-gnu/pkgconfig \
	  cargo build --profile $(PROFILE) --locked -p muster --target $(ARM64) --config 'target.$(ARM64).linker="aarch64-linux-gnu-gcc"'

# QEMU's default processor authenticates pointers, which is slow.
.PHONY: long-arm64
long-arm64: arm64-program $(if $(BUILT),,harness) ## Cross-compile for arm64 on Debian, and play a chat with a failover and a drain under QEMU
	printf '#!/bin/sh\nexec qemu-aarch64 -cpu cortex-a72 %s "$$@"\n' $(abspath $(TARGET))/$(ARM64)/$(PROFILE)/muster | install /dev/stdin $(TARGET)/$(ARM64)/emulated
	$(UNTIMED) --muster $(TARGET)/$(ARM64)/emulated --out var/arm64 --seed 1 --minutes 0.01 --factor 0.1 --fault crash,drain --load pairs,rooms

.PHONY: long-limits
long-limits: quick ## 5,000 contacts, 500 rooms and 2,000 occupants with default limits, on one node and on three; CASES="contacts rooms occupants"
	$(call need,command -v python3,python3)
	for nodes in 1 3; do tests/system/limits.py $(QUICK) var/limits $$nodes $(CASES) || exit; done

.PHONY: long-real-scenes
long-real-scenes: needs web ## Play all scenes on real nodes: one node, a cluster and two sites
	$(TEST) $(OPTIMISED) --test scenes -- --ignored ::real_ ::on_real_

.PHONY: long-scene-faults
long-scene-faults: needs web ## Play all scenes with a kill and with a drain, for SCENE_SEEDS=20 further seeds
	for seed in $$(seq $(or $(SCENE_SEEDS),20)); do SEED=$$seed $(TEST) $(OPTIMISED) --test scenes -- --include-ignored ::with_kill ::with_drain || exit; done

.PHONY: long-crowds
long-crowds: needs web ## In the simulation: a room of OCCUPANTS=50000 loses its node, and a node with CONNECTIONS=200000 drains
	OCCUPANTS=$(OCCUPANTS) CONNECTIONS=$(or $(CONNECTIONS),200000) $(TEST) $(OPTIMISED) --lib -- conversations::crowds --include-ignored --nocapture --test-threads 1

.PHONY: long-storms
long-storms: needs web ## In the simulation: SEEDS=60 storms of returning clients, with one line of measurements for each
	SEEDS=$(or $(SEEDS),60) $(TEST) $(OPTIMISED) --lib -- conversations::storms --nocapture

.PHONY: long-large-room
long-large-room: $(if $(MUSTER),,quick) ## On four real nodes: the cost of a delivery to 500 and to OCCUPANTS=50000, and the death of the room's node
	$(call need,command -v python3,python3)
	python3 -B tests/system/large_room.py $(or $(MUSTER),$(QUICK)) var/large-room 4 $(or $(OCCUPANTS),50000)

.PHONY: long-push
long-push: $(if $(MUSTER),,quick) ## APNs, FCM and Web Push on three nodes against stand-ins, with outages, wrong keys, templates and a killed node
	@tests/require python node
	$(call need,command -v openssl,openssl)
	tests/venv $(TOOLS)/push h2==4.4.1 PyJWT==2.16.0 http-ece==1.2.3
	npm --prefix $(TOOLS)/push install --loglevel=error --no-audit --no-fund --ignore-scripts web-push-testing@1.2.2
	$(TOOLS)/push/bin/python -B tests/system/push.py $(or $(MUSTER),$(QUICK)) $(TOOLS)/push/node_modules

.PHONY: long-buckets
long-buckets: $(if $(MUSTER),,quick) ## Uploads, backups and a journal with Object Lock in MinIO, with an access key and with each kind of role
	tests/conda minio-server $(TOOLS)/minio
	tests/venv $(TOOLS)/buckets boto3==1.45.15 'PyJWT[crypto]==2.16.0'
	$(TOOLS)/buckets/bin/python -B tests/system/buckets.py $(or $(MUSTER),$(QUICK)) $(TOOLS)/minio/bin/minio

.PHONY: long-acme
long-acme: $(if $(MUSTER),,quick) needs-redis needs-pebble ## Certificates against pebble on one node and three, and `muster doctor` with coturn
	$(call need,command -v turnserver,coturn)
	@tests/require go
	GOBIN=$(abspath $(TOOLS))/pebble go install github.com/letsencrypt/pebble/v2/cmd/pebble@v2.10.3
	PEBBLE_WITH_ARI=$(abspath $(TOOLS))/pebble/pebble tests/system/certificates.py $(or $(MUSTER),$(QUICK))

.PHONY: long-calls
long-calls: $(if $(MUSTER),,quick) ## Relayed calls behind NAT, with coturn and the files of `muster init`; needs root
	$(call need,command -v turnserver && command -v nft && command -v ip && command -v python3,coturn nftables iproute2 python3)
	$(SUDO) unshare --net --mount python3 -B tests/system/calls.py $(or $(MUSTER),$(QUICK))

.PHONY: long-import
long-import: needs-postgres $(if $(MUSTER),,quick) ## Import six data sets of Prosody and ejabberd, and move one to three nodes on PostgreSQL
	tests/interop/run /dev/null none
	$(MIGRATION)

.PHONY: long-import-mariadb
long-import-mariadb: $(if $(MUSTER),,build) needs-peers ## Import from MariaDB; with MESSAGES=10000000, of which 1,000 are new, the last run takes under a minute
	$(SUDO) env DEBIAN_MIRROR=$(DEBIAN_MIRROR) python3 -B tests/import/mariadb.py $(or $(MUSTER),$(RELEASE)) $(TOOLS)/peers --messages 100000 $(or $(MESSAGES),10000000)

# The first call creates the root with the peers.
.PHONY: import-peers
import-peers: needs-peers $(if $(MUSTER),,quick)
	@tests/require python
	$(call need,command -v ip && command -v openssl,iproute2 openssl)
	$(SUDO) env DEBIAN_MIRROR=$(DEBIAN_MIRROR) tests/bench/with-peers $(TOOLS)/peers -- true

.PHONY: long-import-actions
long-import-actions: import-peers ## Users act alike on Prosody or ejabberd and on Muster after the import, and go back; as root; SOURCES="prosody ejabberd mariadb"
	$(SUDO) env PATH="$$PATH:/usr/sbin" python3 -B tests/import/comparison.py $(or $(MUSTER),$(QUICK)) $(TOOLS)/peers $(SOURCES)

# ngx-chat needs Angular 10, and works with the present xmpp.js.
NGX_CHAT := @pazznetwork/ngx-chat@0.10.6 @angular/cdk@10.2.7 rxjs@6.6.7 @xmpp/client@0.14.0 ws@8.23.4 \
  $(patsubst %,@angular/%@10.2.5,animations common core forms platform-browser router)

.PHONY: long-from-ejabberd
long-from-ejabberd: import-peers ## Follow docs/from-ejabberd.md, and run its table of commands and the library ngx-chat against both servers; as root
	@tests/require node
	npm --prefix $(TOOLS)/ngx-chat install --loglevel=error --no-audit --no-fund --ignore-scripts --legacy-peer-deps $(NGX_CHAT)
	$(SUDO) env PATH="$$PATH:/usr/sbin" python3 -B tests/import/guide.py $(or $(MUSTER),$(QUICK)) $(TOOLS)/peers $(TOOLS)/ngx-chat/node_modules

.PHONY: long-import-load
long-import-load: $(if $(MUSTER),,build) needs-postgres ## Import ACCOUNTS=10000 into three nodes while users chat and a node is killed; shows the rate, the memory and the p95
	$(call need,command -v python3,python3)
	python3 -B tests/system/import_load.py $(or $(MUSTER),$(RELEASE)) $(or $(ACCOUNTS),10000)

.PHONY: long-browser
long-browser: $(if $(MUSTER),,quick) ## The dashboard, the web chat, single sign-on, a server of `muster init` and the tutorial in Chromium, while nodes are killed
	tests/interop/browser $(or $(MUSTER),$(QUICK))

KEYCLOAK := 26.7.3

.PHONY: long-keycloak
long-keycloak: $(if $(MUSTER),,quick) ## The manual's recipe for single sign-on, tokens in apps and the end of access, against a real Keycloak
	@tests/require python java maven
	mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy -DoutputDirectory=$(abspath $(TOOLS)) \
	  -Dartifact=org.keycloak:keycloak-quarkus-dist:$(KEYCLOAK):tar.gz
	python3 -B tests/system/keycloak.py $(or $(MUSTER),$(QUICK)) $(TOOLS)/keycloak-quarkus-dist-$(KEYCLOAK).tar.gz

.PHONY: long-sites
long-sites: needs-ldap $(if $(MUSTER),,quick) ## Three sites in Chromium and with travelling clients, and two with LDAP, components, push, federation and files
	$(call need,command -v chromium && command -v python3,chromium python3)
	python3 -B tests/system/site_features.py $(or $(MUSTER),$(QUICK))
	tests/interop/sites $(or $(MUSTER),$(QUICK))

.PHONY: long-monitoring
long-monitoring: $(if $(MUSTER),,quick) ## The alert rules and the Grafana dashboard, against a Prometheus that scrapes three nodes
	$(call need,command -v prometheus && command -v promtool && command -v python3,prometheus python3)
	tests/system/monitoring.py $(or $(MUSTER),$(QUICK)) $(TARGET)/monitoring

.PHONY: long-site-recovery
long-site-recovery: $(if $(MUSTER),,quick) ## A lost site continues on a PostgreSQL standby, and the primary site on a backup
	$(call need,ls /usr/lib/postgresql/*/bin/pg_basebackup && command -v python3,postgresql python3)
	python3 -B tests/system/site_recovery.py $(or $(MUSTER),$(QUICK))

SOFTWARE_PACKAGES := sendxmpp libio-socket-ssl-perl go-sendxmpp python3-slixmpp libmagic-dev biboumi ngircd tsung openssl

.PHONY: long-software
long-software: $(if $(MUSTER),,quick) $(if $(PROGRAMS),,long-odd-stanzas) ## Scripts, libraries, gateways and Tsung with their default settings, and odd-stanzas; PROGRAMS=
	@tests/require python node
	$(call need,dpkg -s $(SOFTWARE_PACKAGES),$(SOFTWARE_PACKAGES))
	tests/venv $(TARGET)/software/venv slidge==0.5.3
	npm --prefix $(TARGET)/software install --loglevel=error --no-audit --no-fund --ignore-scripts stanza@12.22.1 strophe.js@5.0.0 @xmldom/xmldom@0.9.12
	python3 -B tests/interop/software.py $(or $(MUSTER),$(QUICK)) $(TARGET)/software $(PROGRAMS)

.PHONY: long-suites
long-suites: $(if $(MUSTER),,quick) ## The integration tests of slixmpp and Smack, compared with their committed results; SUITES= REFRESH=1
	REFRESH=$(REFRESH) tests/interop/suites $(or $(MUSTER),$(QUICK)) $(SUITES)

.PHONY: long-restarts
long-restarts: $(if $(MUSTER),,quick) ## Each node restarts in turn, while messages flow to and from Prosody, ejabberd and a gateway
	tests/interop/run /dev/null none
	RESTARTS=1 tests/interop/federation $(or $(MUSTER),$(QUICK)) prosody ejabberd

.PHONY: long-gajim
long-gajim: web $(if $(MUSTER),,quick) ## Gajim and the web chat exchange OMEMO messages and pictures while a node is killed
	$(call need,command -v chromium && command -v xvfb-run && command -v xauth && command -v dbus-run-session && dpkg -s gajim-omemo,chromium xvfb xauth dbus gajim gajim-omemo)
	OMEMO=$(OMEMO) tests/interop/gajim $(or $(MUSTER),$(QUICK))

.PHONY: long-moving
long-moving: $(if $(MUSTER),,quick) ## Two Gajims with OMEMO move from Prosody to Muster, and from SQLite to three nodes on PostgreSQL
	$(call need,command -v xvfb-run && command -v xauth && command -v dbus-run-session && dpkg -s gajim-omemo,xvfb xauth dbus gajim gajim-omemo)
	$(call need,command -v prosody && ls /usr/lib/postgresql/*/bin/initdb,prosody postgresql)
	xvfb-run --auto-servernum python3 -B tests/interop/moving.py $(or $(MUSTER),$(QUICK))

.PHONY: long-odd-stanzas
long-odd-stanzas: $(if $(MUSTER),,quick) ## Send odd stanzas to Prosody and Muster, and list each difference with its reason
	$(call need,command -v prosody && command -v python3 && command -v openssl,prosody python3 openssl)
	python3 -B tests/interop/odd_stanzas.py $(or $(MUSTER),$(QUICK))

.PHONY: long-block-lists
long-block-lists: $(if $(MUSTER),,quick) ## Three nodes follow a block list that Prosody publishes, while each node is killed
	$(call need,command -v prosody && command -v python3 && command -v openssl && dpkg -s dnsmasq-base lua-unbound,prosody python3 openssl dnsmasq-base lua-unbound)
	python3 -B tests/interop/block_lists.py $(or $(MUSTER),$(QUICK))

.PHONY: long-export
long-export: $(if $(MUSTER),,quick) ## Prosody, ejabberd and Muster import the output of `muster export`
	$(call need,command -v prosody-migrator && dpkg -s ejabberd,prosody ejabberd)
	python3 -B tests/interop/export.py $(or $(MUSTER),$(QUICK))

.PHONY: long-gajim-directory
long-gajim-directory: needs-ldap $(if $(MUSTER),,quick) ## Gajim shows a new colleague after one ldapmodify
	$(call need,command -v xvfb-run && command -v xauth && command -v dbus-run-session && command -v gajim,xvfb xauth dbus gajim)
	xvfb-run --auto-servernum dbus-run-session tests/interop/gajim_directory.py $(or $(MUSTER),$(QUICK)) $(TARGET)/gajim-directory

.PHONY: long-site-steps
long-site-steps: needs web ## Kill each simulated node and site at every step of a delivery, a grant and a move
	STEPS=all $(TEST) $(OPTIMISED) --test simulation -- sites::steps sites::moves

.PHONY: long-image
long-image: $(if $(BUILT),,image) ## Run the image read-only with podman, and chat through it
	$(call need,command -v podman && command -v crun && command -v ip && command -v openssl,podman crun iproute2 openssl)
	$(SUDO) unshare --net --mount python3 -B tests/containers/image.py $(IMAGE_ARCHIVE) $(IMAGE_ARCHIVE:.oci.tar=.cdx.json)

.PHONY: long-chart
long-chart: needs-helm manifests $(if $(BUILT),,chart) $(if $(MUSTER),,quick) ## Render the chart with several sets of values, and check the results
	$(WITH_HELM) $(TOOLS)/kubernetes/bin/python -B tests/containers/chart.py $(or $(MUSTER),$(QUICK)) $(CHART)
	$(WITH_HELM) $(TOOLS)/kubernetes/bin/python -B tests/containers/chart_upgrades.py $(CHART)

.PHONY: long-rollout
long-rollout: needs-helm ## Rolling updates of the chart beside a dead pod, with the real controllers of Kubernetes; PREVIOUS= names an older chart
	$(call need,command -v openssl,openssl)
	for package in etcd kubernetes-client kubernetes-server; do tests/conda $$package $(TOOLS)/$$package || exit; done
	PATH="$$(printf '$(abspath $(TOOLS))/%s/bin:' etcd kubernetes-client kubernetes-server)$$PATH"; \
	  $(WITH_HELM) python3 -B tests/containers/rollout.py k8s/chart $(PREVIOUS)

IMAGE ?= localhost/muster:$(VERSION)

.PHONY: long-kubernetes
long-kubernetes: needs-helm $(if $(BUILT),,chart) ## Install, scale, upgrade and roll back in the cluster of KUBECONFIG while users chat; IMAGE= HELM_OPTIONS=; PREVIOUS= names an older chart
	$(call need,command -v kubectl && command -v python3,kubernetes-client python3)
	$(WITH_HELM) python3 -B tests/containers/cluster.py $(CHART) $(IMAGE) $(HELM_OPTIONS)

.PHONY: long-pictures
long-pictures: quick ## Make the screenshots of the manual again
	tests/interop/pictures $(QUICK)
