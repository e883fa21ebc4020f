# The test suites and benchmarks that are too long for CI. `make run` lists them, and `make run SUITE=name` runs one.

include Makefile

sim: ## simulate the cluster with 10,000 seeds: the planner, the leases, database failover and volume replication
	$(GO) test ./test/sim -run TestSimulation -timeout 2h -seeds 10000
	$(GO) test ./internal/plan/liveness -run TestNeverTwoOwners -timeout 2h -seeds 10000
	$(GO) test ./internal/plan/failover -run TestNoAcknowledgedCommitIsLost -timeout 2h -seeds 10000
	$(GO) test ./internal/volume/block -run TestNoFlushIsLost -timeout 2h -seeds 10000

whole-app: setup-test build ## cut the power of each node in turn under Django, Celery and PostgreSQL; CUTS=3; FREEJOBS=1 lets workers fetch meanwhile
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 2h -run TestAWholeApp -powercuts $(or $(CUTS),3) $(if $(FREEJOBS),-freejobs)

latency: setup-test build ## run that app for ten minutes (FOR=10m) with 20 ± 10 ms between nodes: nothing may fail over
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 2h -run TestLatency -latency $(or $(FOR),10m)

soak: ## half an hour of rollouts, crashes and misbehaving clients at the gateway (SOAK=15m: on each of two data paths)
	$(GO) test ./internal/gateway -run TestSoak -v -timeout 3h -soak $(or $(SOAK),15m)

starts: setup-test build ## start ordinary apps 20 times, each time from nothing: all must work the first time
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 2h -run TestAnOrdinaryAppWorksTheFirstTime -starts 20

# The random fault runs take FAULTS=n, SEED=n, and ONLY=REGEXP, which selects faults by their description.
FAULTS ?= 100
SEED   ?= $(shell date +%s)

faults: setup-test build ## 100 faults on three nodes that keep 10,000 sessions; SEED=n repeats a run
	$(GO) test ./test/e2e -run 'TestNoSessionIsLostUnderFaults|TestMemberRoutesAfterRebootWithoutQuorum' -v -timeout 2h -faults $(FAULTS) -faultseed $(SEED) -only '$(ONLY)'

volume-faults: setup-test build ## 100 faults on three nodes with two replicated volumes; SEED=n repeats a run
	$(GO) test ./test/e2e -run TestVolumeSurvivesFaults -v -timeout 3h -volumefaults $(FAULTS) -faultseed $(SEED) -only '$(ONLY)'

CONDA_gitea := gitea=1.25
CONDA_mongodb := mongodb=8
volume-apps: setup-test build /opt/holdfast-gitea /opt/holdfast-mongodb ## cut the power under Gitea, MongoDB, Redis and WordPress on replicated volumes; RUN=REGEXP selects some
	@./scripts/install python3-pymongo
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 1h -run 'TestVolumeApps/$(RUN)' -volumeapps

agent-outage: setup-test build ## kill the agents of the session leader, a worker and a follower for 60 s each; no request may fail
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -run TestSessionsNeedNoAgent -v -count 1 -agentoutage 60s

# The database targets take ENGINE=postgres, postgres18, mariadb or mysql. Debian has the first and third; the others come from conda-forge.
ENGINE := postgres
CONDA_postgres18 := postgresql=18
CONDA_mysql := mysql-server=8.4 mysql-client=8.4
CONDA_seaweedfs := seaweedfs
CONDA_kubernetes := kubernetes-server=1.34.3 kubernetes-node=1.34.3 kubernetes-client=1.34.3 etcd coredns traefik=3.7
DB_TEST = HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 3h -dblong -engine $(ENGINE:18=) $(if $(CONDA_$(ENGINE)),-server /opt/holdfast-$(ENGINE))
setup-db: setup-test build $(if $(CONDA_$(ENGINE)),/opt/holdfast-$(ENGINE))

/opt/holdfast-%:
	@command -v micromamba >/dev/null || { echo 'this needs micromamba: https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html'; exit 1; }
	micromamba create -y -p $@ -c conda-forge $(CONDA_$*)

games: setup-test build ## move and fail over a Minetest world of 1 GiB, and measure allocations and UDP latency; RUN=REGEXP selects tests
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 1h -parallel 1 -games -world 1024 -run '$(or $(RUN),TestGames|TestAVolumeMoves)'

vms: setup-test build ## run nginx and PostgreSQL as virtual machines, break them, and run holdfast service bench isolation; RUN=REGEXP selects tests
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 1h -parallel 1 -vms -run '$(or $(RUN),TestVM)'

vm-contract: setup-test ## run the runtime's contract suite on virtual machines; takes half an hour without KVM
	$(GO) test ./internal/container/vm -v -count 1 -timeout 3h -vms -run TestContract

db-failover: setup-db ## run the failover tests of one database engine: ENGINE=postgres, postgres18, mariadb or mysql
	$(DB_TEST) -run 'TestDatabase(Failover|ServesWithoutQuorum|ForcedPromotion|KeepsALargeTransaction)/$(ENGINE:18=)'

db-admin: setup-db ## run an administrator's commands against real servers; ENGINE=mariadb or mysql (make test-e2e covers PostgreSQL)
	@$(if $(CONDA_$(ENGINE)),true,./scripts/install mariadb-server mariadb-backup)
	PATH=/opt/holdfast-$(ENGINE)/bin:$$PATH $(GO) test ./internal/database/mysql -v -count 1 -timeout 30m -engine $(ENGINE)

db-faults: setup-db ## hit a replicated database with 100 random faults; ENGINE as above, and SEED=n repeats a run
	$(DB_TEST) -run TestDatabaseSurvivesFaults -dbfaults $(FAULTS) -dbseed $(SEED) -only '$(ONLY)'

db-restore: setup-db /opt/holdfast-seaweedfs ## drop a table, destroy all nodes, and restore from an S3 server; ENGINE as above
	$(DB_TEST) -run TestDatabaseRestore -seaweedfs /opt/holdfast-seaweedfs/bin/weed

db-gap: setup-db ## measure the write gap of ten failovers and switchovers, for PostgreSQL also Patroni's; ENGINE as above
	@./scripts/install postgresql-15 patroni python3-etcd
	$(DB_TEST) -run TestDatabaseWriteGap -failovers 10

db-pgbench: setup-db ## compare pgbench through Holdfast with the same replication set up by hand
	@./scripts/install postgresql-15
	$(DB_TEST) -run TestDatabaseThroughput

db-apps: setup-db ## cut the primary's power under WordPress, Django and the arcade
	$(DB_TEST) -run TestDatabaseApps

db-mutants: setup-db ## check that the fault test catches builds with asynchronous replication or without the seal
	$(DB_TEST) -run TestDatabaseCheckerFindsBrokenBuilds

fsync-mutants: setup-test build ## check that the power cut test catches builds that lack an fsync
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 1h -run TestPowerCutFindsMissingFsyncs -mutants

KUBE_TEST = HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/kube -v -count 1 -timeout 2h -kubernetes /opt/holdfast-kubernetes/bin

setup-kube: setup-test build /opt/holdfast-kubernetes
	@./scripts/install containerd containernetworking-plugins jq openssl

kube: setup-kube ## test on a real three-node Kubernetes; RUN=REGEXP selects subtests; CLUSTER=KUBECONFIG REGISTRY=HOST/PATH uses your cluster
	$(KUBE_TEST) -run 'TestKubernetes/($(RUN))' $(if $(CLUSTER),-cluster $(abspath $(CLUSTER)) -registry '$(REGISTRY)')

kube-compare: setup-kube ## compare the native engine, Holdfast on Kubernetes and plain Kubernetes
	$(KUBE_TEST) -run TestCompare -long

KWOK := sigs.k8s.io/kwok@v0.8.0
bin/kwok/kwok:
	GOBIN=$(abspath $(@D)) $(GO) install $(subst @,/cmd/kwok@,$(KWOK))
	cd $$($(GO) env GOMODCACHE)/$(KWOK)/kustomize/stage && install -m 644 -t $(abspath $(@D)) node/fast/node-*.yaml node/heartbeat-with-lease/node-*.yaml pod/fast/pod-*.yaml

kube-scale: setup-kube bin/kwok/kwok ## measure Holdfast with up to 1,000 simulated Kubernetes nodes and 10,000 pods; SCALE=1 or 4 stops earlier
	$(KUBE_TEST) -run TestScale -kwok $(abspath bin/kwok) -scale $(or $(SCALE),16)

redis-suite: setup-test ## Redis' own tests, from Debian's source package, against the session store
	@./scripts/install tcl
	$(GO) test ./internal/session -run TestRedisSuite -v -count 1 -timeout 1h -suite "$$(./scripts/redis-suite)"

chaos: setup-test build ## hit three nodes with 100 random faults, one after the other; SEED=n repeats a run
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 2h -run TestAClusterSurvivesChaos -chaos $(FAULTS) \
		-chaosseed $(SEED) -only '$(ONLY)'

overload: build ## starve three nodes of CPU for ten minutes (OVERLOAD=10m): no server on a local volume may restart
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 2h -run TestOverloadRestartsNoDatabase -overload $(or $(OVERLOAD),10m)

MACHINES := bookworm,trixie
machines: release ## boot stock Debian machines in QEMU, and install the .deb, upgrade, reboot, purge and fail over; MACHINES=trixie for one
	@./scripts/install $(DEMO_PACKAGES) qemu-system-x86 openssh-client e2fsprogs nodejs
	$(GO) test ./test/e2e -run TestStockMachines -v -count 1 -timeout 6h -machines $(MACHINES) -deb $$(ls $(CURDIR)/dist/*_amd64.deb)

bench: setup-test build ## compare with Docker, nginx and Redis, and update docs/design/benchmarks.md; takes about ten minutes
	./scripts/bench

bench-density: build ## run 1,000 containers on one node, and compare with Podman
	@./scripts/install $(DEMO_PACKAGES) busybox-static podman runc iptables
	HOLDFAST_BIN=$(CURDIR)/$(BIN) $(GO) run ./test/bench/density

bench-volume: setup-test build ## compare a replicated volume with local disks, QEMU's quorum driver and GlusterFS; needs 35 GiB
	@./scripts/install python3 qemu-system-common glusterfs-server glusterfs-client
	HOLDFAST_BIN=$(CURDIR)/$(BIN) $(GO) run ./test/bench/volume

bench-console: setup-test ## measure the console in Chromium with 50 nodes and 5,000 replicas
	$(GO) test ./internal/console -v -count 1 -run TestLargeCluster -measure

screenshots: setup-test build ## use the console on three nodes, save every page in bin/screenshots, and update the README's
	@./scripts/install fonts-inter
	@mkdir -p bin/screenshots
	HOLDFAST_BIN=$(abspath $(BIN)) $(GO) test ./test/e2e -v -count 1 -timeout 30m -run 'TestConsole$$' -screenshots $(CURDIR)/bin/screenshots
	cp bin/screenshots/node-light.png docs/images/console.png

bench-%: build ## run one benchmark of test/bench/
	$(GO) run ./test/bench/$*
