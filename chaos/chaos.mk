# Fault injection with real processes. The root Makefile includes this file.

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
