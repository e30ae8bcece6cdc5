# The project's verbs, for people and CI alike. `make` lists them.
PY := .venv/bin/python
# Who may lead, what commits, what is durable, when a read is true: an untested branch here may lose a write.
SAFETY := $(foreach module,consensus/guard wal/wal consensus/reads/read_index consensus/election,raft/holdfast_raft/$(module).py)
SERVICE_CHAOS = --nemesis kill-leader,isolate-leader,partition-clients,pause-leader,pause-follower,reshape \
  --time $(or $(CHAOS_SECONDS),90) --interval 2 --clients 3 --rate 150 --rate-min 20 $(if $(SEED),--seed $(SEED)) \
  $(if $(OUT),--out $(OUT)) $(ARGS)
# Vetted with the libraries of client/go. Its own module has etcd's versions of them, and would compile gRPC a second time.
GOLOAD := $(abspath $(filter-out %/peers.go,$(wildcard bench/goload/*.go)))
# Two workers for each core, because many tests wait for other processes. JOBS=0: no workers, as for --pdb.
JOBS ?= $(shell $(PY) -c 'from holdfast_raft.platform.operating_system import usable_cpus; print(min(16, 2 * len(usable_cpus())))')
# The tests of a file share their cluster, so a file stays on one worker. tests/conftest.py orders the files.
PYTEST = $(PY) -m pytest --numprocesses $(JOBS) --dist loadfile --no-loadscope-reorder
# The tests start thousands of processes, and each would compile all that it imports.
unexport PYTHONDONTWRITEBYTECODE
# Two hashes before its text put a verb into `make`; a hash and a colon only into `make help-all`.
VERBS = sed -n 's/^\([a-z-]*\):.* $(1) /  make \1	/p' Makefile | expand -t 27
.DEFAULT_GOAL := help

help:
	@$(call VERBS,##)
	@echo '`make help-all` lists the other verbs too.'
help-all:
	@$(call VERBS,#[#:])
setup: .venv/.ready ## create .venv and install the project with everything the tests need
run: .venv/.server ## start a 3-node cluster on this machine (state in ./.holdfast, Ctrl-C stops it)
	@exec .venv/bin/holdfast dev --data ./.holdfast $(ARGS)
demo: .venv/.server ## the same with a fleet of simulated devices; open the address that it prints (DEVICES=1000)
	@exec .venv/bin/holdfast dev --data ./.holdfast --fleet $(DEVICES) $(ARGS)
test-unit: setup .venv/.compiled ## while you work: the unit tests of the product
	$(PYTEST) -m "not slow" tests/unit $(ARGS)
test: setup .venv/.compiled ## in 5 minutes, with only Python: those, real clusters, the simulator and a short chaos run
	$(PYTEST) -m "not slow" $(ARGS)
test-all: setup .venv/.compiled ## every test: also earlier releases, the console, other languages and all chaos runs
	$(PYTEST) $(ARGS)
test-slow: setup .venv/.compiled #: the tests that `make test` leaves out
	$(PYTEST) -m slow $(ARGS)
test-stress: setup #: repeat the tests of ARGS while their processes are paused for 0.7 s again and again: RUNS=10
	$(PY) -m tests.stress $(if $(RUNS),--runs $(RUNS)) $(ARGS)
test-hosts: setup #: three hosts with three processes each: a rolling restart under load, and a drain (needs a quiet machine)
	$(PY) -m pytest tests/integration/rolling_restart.py $(ARGS)
test-lowest: setup #: some of the tests, with the lowest versions that pyproject.toml permits, and with protobuf 6
	.ci/lowest
coverage: setup $(SAFETY) #: branches of raft/ its unit tests take; fails unless those of SAFETY are all taken
	$(PY) -m coverage run -m pytest tests/unit/holdfast_raft $(ARGS)
	$(PY) -m coverage report
	$(PY) -m coverage report --fail-under=100 $(SAFETY)
check: lint types lint-proto ## what must hold before a commit: lint, types, layers, protos, repository rules
	$(PYTEST) tests/repo
lint: setup #: ruff, Biome for the console, and the layers of ARCHITECTURE.md
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/lint-imports --no-cache --no-logo
	.ci/npm-tool biome check --error-on-warnings
lint-proto: setup #: buf, and whether the committed stubs are those of proto/
	$(PY) tests/repo/stubs.py
	.ci/buf lint
lint-clients: #: linters of all Go code; linters and own tests of the three packages (needs Go, npm, Maven)
	! gofmt -d client/go examples/go bench tests 2>&1 | grep .
	for module in client/go examples/go tests/conformance/drivers; do go vet -C $$module -trimpath ./... || exit; done
	go vet -C client/go -trimpath $(GOLOAD)
	go test -C client/go -trimpath .
	npm ci --prefix client/node --no-audit --no-fund --prefer-offline && npm test --prefix client/node
	mvn --batch-mode --quiet --file client/java test spotless:check pmd:check
types: setup #: mypy --strict
	.venv/bin/mypy
format: setup ## let ruff and Biome rewrite what they can
	.venv/bin/ruff check --fix-only .
	.venv/bin/ruff format .
	.ci/npm-tool biome check --write
proto: setup ## make the committed stubs from proto/
	$(PY) tests/repo/stubs.py --write
docs: setup ## make the tables of docs/reference from the code, and the Grafana dashboards from their source
	$(PY) tests/repo/reference.py --write
	$(PY) -m tests.repo.dashboards
dist: setup #: wheel, source package, the three client packages, the image and checksums, in dist/ (root; BASE=, PACKAGES=)
	.ci/dist
dist-cluster: #: three nodes from the image in dist/, as its user; puts and gets a key (root)
	.ci/dist-cluster
deploy-systemd: setup #: `node install` and the units under systemd, in an emulated Debian guest (root, QEMU, mmdebstrap)
	$(PY) -m tests.engines.systemd
deploy-docker: setup #: the image in dist/ and the compose file under Docker, in that guest (also micromamba)
	$(PY) -m tests.engines.docker
deploy-kubernetes: setup #: the manifests and roll.sh against a real API server, without a kubelet (root, micromamba)
	$(PY) -m tests.engines.kubernetes
vendor: #: fetch the libraries of the console again, in the versions that .ci/vendor names
	.ci/vendor
pictures: setup #: the console on a real cluster, as PNGs in .cache/pictures: VIEWS="overview nodes?id=2" (ARGS=--help)
	$(PY) -m tests.console.pictures $(foreach view,$(VIEWS),'$(view)') $(ARGS)
readme-picture: setup #: take docs/images/console.png again, of `holdfast dev --fleet`
	$(PY) -m tests.console.readme_picture
sim: setup #: simulated clusters under seeded faults: SEEDS=3000 or FIRST:END, PROFILE=, REPLICAS=1|3|5, RESULTS=file
	$(PY) -m tests.sim run --seeds $(or $(SEEDS),300) $(if $(PROFILE),--profile $(PROFILE)) \
	  $(if $(REPLICAS),--replicas $(REPLICAS)) $(if $(RESULTS),--results $(RESULTS))
sim-planted: setup #: find every planted bug by the simulator (ARGS=--recorded: at its recorded seed, a minute)
	$(PY) -m tests.planted.search $(ARGS)
virtual: setup #: whole nodes and the real SDK in virtual time, under seeded faults: SEEDS=100 or FIRST:END (ARGS=--help)
	$(PY) -m tests.virtual run --seeds $(or $(SEEDS),100) $(ARGS)
differential: setup #: generated programs through write-behind and as plain SQL: SEEDS=200 or FIRST:END, DATABASE=, RESULTS=file
	$(PY) -m tests.differential --seeds $(or $(SEEDS),200) $(if $(DATABASE),--database $(DATABASE)) \
	  $(if $(RESULTS),--results $(RESULTS)) $(ARGS)
chaos: setup #: break a real 3-node cluster, every nemesis that has room, in turn: CHAOS_SECONDS=600, SEED=, OUT=a new folder
	$(PY) -m holdfast_chaos run --scenario all --time $(or $(CHAOS_SECONDS),600) $(if $(CHAOS_RATE),--rate-min $(CHAOS_RATE)) \
	  --rate 1200 $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-hosts: setup #: three hosts, TLS, 1000 operations/s: a kill, new certificates, a new CA, a move; no call may fail (root)
	$(PY) -m holdfast_chaos run --hosts --nemesis kill-leader,rotate-certificate,replace-ca,move-node --in-order \
	  --no-errors --deadline 5 --workload session --rate 1200 --rate-min 1000 --clients 4 --in-flight 60 \
	  $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-upgrade: setup #: the latest release, or RELEASE=0.2.0, to this checkout, back, forward, finalized, under load; no call may fail
	$(PY) -m holdfast_chaos run --release $(or $(RELEASE),latest) --nemesis upgrade,downgrade,upgrade,finalize \
	  --in-order --no-errors --deadline 5 --workload counter --rate 300 --leases $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-cache: setup #: Cached and near caches under kills, partitions, pauses, splits and merges: CHAOS_SECONDS=90
	$(PY) -m holdfast_chaos run --workload cache $(SERVICE_CHAOS)
chaos-fleet: setup #: device documents under the same faults and moves, on four nodes: CHAOS_SECONDS=90
	$(PY) -m holdfast_chaos run --workload fleet --nodes 4 $(SERVICE_CHAOS)
chaos-time: setup #: short times to live and locks of 1 s under every fault that leaves clocks right: CHAOS_SECONDS=600
	$(PY) -m holdfast_chaos run --scenario time --time $(or $(CHAOS_SECONDS),600) --rate 40 --rate-min 5 --clients 3 \
	  --p99-ms 60000 --recovery-ms 10000 $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-unary: setup #: unary calls of stubs under kills, pauses, splits and merges: WORKLOAD=register, CHAOS_SECONDS=90
	$(PY) -m holdfast_chaos run --unary --workload $(or $(WORKLOAD),register) --in-flight 8 $(SERVICE_CHAOS)
chaos-recover: setup #: destroy a majority under load and recover, once for each seed: SEEDS=50, OUT=a folder to continue in
	$(PY) -m holdfast_chaos recover --seeds $(or $(SEEDS),50) $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-write-behind: setup #: kill and pause workers, nodes and PostgreSQL under a write-behind job: FAULTS=100, about 5 min
	$(PY) -m holdfast_chaos write-behind --faults $(or $(FAULTS),100) $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-rollout: setup #: a bad setting for 10 000 devices stops by itself; a good one reaches 100 000 under kills
	$(PY) -m holdfast_chaos rollout $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-mqtt: setup #: 1000 MQTT devices: the time to a delta, then restarts of broker, bridge and nodes (needs Mosquitto)
	$(PY) -m holdfast_chaos mqtt $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-zoo: setup #: rollouts to MQTT firmware of many kinds, against what it really runs: SEEDS=200; continues in OUT
	$(PY) -m holdfast_chaos zoo --seeds $(or $(SEEDS),200) $(if $(OUT),--out $(OUT)) $(ARGS)
conformance: setup #: six gRPC clients, directly, with TLS, through nginx and HAProxy; prints a matrix (ARGS=--help)
	$(PY) -m tests.conformance $(ARGS)
clients: setup #: the packages and bare stubs under long faults, and what a package costs; prints targets (ARGS=--help)
	$(PY) -m tests.clients $(ARGS)
fuzz-http: setup #: validate the OpenAPI file, and let schemathesis try it on a real node: EXAMPLES=100 of each method, SEED=
	$(PY) -m tests.fuzz.http_api --examples $(or $(EXAMPLES),100) $(if $(SEED),--seed $(SEED)) $(ARGS)
example: setup #: an HTTP service over PostgreSQL, without and with the cache, under load; draws the difference
	$(PY) -m examples.settings_service $(ARGS)
example-write-behind: setup #: the same service takes writes while its database is stopped, and a worker stores them later
	$(PY) -m examples.settings_service.write_behind $(ARGS)
example-regions: setup #: two regions 50 ms apart, of which one is lost: the runbook, with its figures (root; ARGS=--help)
	$(PY) -m holdfast_chaos regions $(if $(OUT),--out $(OUT)) $(ARGS)
outages: setup #: Django, FastAPI and Flask on Holdfast and on Redis while the cache fails, about 11 min (ARGS=--help)
	$(PY) -m bench.outages $(ARGS)
bench: setup #: the mission's load beside etcd and Redis, then all other rows (needs Go); or BEFORE=a version or commit (ROWS=mission,secured,...; ARGS=--help)
	$(PY) -m bench $(if $(BEFORE),--before $(BEFORE)) $(if $(ROWS),--rows $(ROWS)) $(ARGS)
bench-scale: setup #: curves: shards, keys, values, callers, watchers, prefixes, connections, hot, overload, churn (CURVES=, POINTS=)
	$(PY) -m bench.scale $(if $(CURVES),--curves $(CURVES)) $(if $(POINTS),--points $(POINTS)) $(ARGS)

.venv/.server: pyproject.toml .ci/venv
	@PYTHON="$(PYTHON)" .ci/venv server
	@touch $@
.venv/.ready: pyproject.toml .ci/venv
	@PYTHON="$(PYTHON)" .ci/venv dev
	@touch .venv/.server $@
# In a new checkout, each worker would compile the same tests and libraries. Errors show in the run that follows.
.venv/.compiled: | .venv/.ready
	@for half in tests/unit --ignore=tests/unit; do $(PY) -m pytest --collect-only -m "not slow" $$half >/dev/null 2>&1 & done; wait
	@touch $@

.PHONY: help help-all dist dist-cluster test-all test-slow test-stress test-hosts vendor pictures readme-picture setup run demo test test-unit test-lowest coverage check lint lint-proto types format proto docs sim sim-planted virtual chaos \
  chaos-hosts chaos-upgrade bench bench-scale chaos-cache chaos-fleet chaos-time chaos-unary chaos-recover example outages conformance fuzz-http \
  differential chaos-write-behind chaos-rollout chaos-mqtt chaos-zoo example-write-behind example-regions clients lint-clients \
  deploy-systemd deploy-docker deploy-kubernetes
