# The project's verbs, for people and CI alike. `make` lists them.
PY := .venv/bin/python
# Who may lead, what commits, what is durable, when a read is true: an untested branch here may lose a write.
SAFETY := $(foreach module,consensus/guard wal/wal consensus/reads/read_index consensus/election,raft/holdfast_raft/$(module).py)
SERVICE_CHAOS = --nemesis kill-leader,isolate-leader,partition-clients,pause-leader,pause-follower,reshape \
  --time $(or $(CHAOS_SECONDS),90) --interval 2 --clients 3 --rate 150 --rate-min 20 $(if $(SEED),--seed $(SEED)) \
  $(if $(OUT),--out $(OUT)) $(ARGS)
# Vetted with the libraries of client/go. Its own module would compile gRPC a second time.
GOLOAD := $(abspath $(filter-out %/peers.go,$(wildcard bench/goload/*.go)))
# Maven ends before an optimizing compiler would pay off.
SHORT_LIVED_JVM := -XX:TieredStopAtLevel=1
CORES = $(shell $(PY) -c 'from holdfast_raft.platform.operating_system import usable_cpus; print(min(8, len(usable_cpus())))')
# Many tests wait for other processes, but waiting nodes take CPU time too. JOBS=0: no workers, as for --pdb.
JOBS ?= $(shell echo $$(((3 * $(CORES) + 1) / 2)))
# Quick tests hardly wait, and each worker has to import all tests.
test test-unit: JOBS = $(CORES)
# The tests of a file share their cluster, so a file stays on one worker. tests/conftest.py orders the files.
PYTEST = $(PY) -m pytest --numprocesses $(JOBS) --dist loadfile --no-loadscope-reorder --cpu-times=.cache/cpu/$@.tsv
QUICK := -m "not slow and not extended"
# The tests start thousands of processes, and each would compile all that it imports.
unexport PYTHONDONTWRITEBYTECODE
# Two hashes before its text put a verb into `make`; a hash and a colon only into `make help-all`.
# A hash and a hyphen describe a variant, which `make help-all` lists below its verb.
VERBS = sed -n -e 's/^\([a-z-]*\):.* $(1) /  make \1	/p' $(2) Makefile | expand -t 31
# `make chaos SCENARIO=fleet` runs the command in the variable chaos.fleet. Usage: $(call variant,ARGUMENT,default)
variant = $(or $($@.$(or $($(1)),$(2))),$(error $(1) must be one of: $(variants)))
variants = $(sort $(patsubst $@.%,%,$(filter $@.%,$(.VARIABLES))))
.DEFAULT_GOAL := help

help:
	@$(call VERBS,##)
	@echo '`make help-all` lists the other verbs too.'
help-all:
	@$(call VERBS,#[#:],-e 's/^#- \([^:]*\): /     \1	/p')
setup: .venv/.ready ## create .venv and install the project with everything the tests need
run: .venv/.server ## start a 3-node cluster on this machine (state in ./.holdfast, Ctrl-C stops it)
	@exec .venv/bin/holdfast dev --data ./.holdfast $(ARGS)
demo: .venv/.server ## like `make run`, with a fleet of simulated devices; open the address that it prints (DEVICES=1000)
	@exec .venv/bin/holdfast dev --data ./.holdfast --fleet $(DEVICES) $(ARGS)
test-unit: setup .venv/.compiled ## run the product's quick unit tests, for feedback while you work
	$(PYTEST) $(QUICK) tests/unit $(ARGS)
test: setup .venv/.compiled ## run the quick tests, the recorded schedules, and devices on a real cluster (a few minutes, needs only Python)
	$(PYTEST) $(QUICK) $(ARGS)
test-all: setup .venv/.compiled ## run every test, and continue where an interrupted run has stopped; ARGS selects some tests instead
	$(PYTEST) $(or $(ARGS),--resume --skip-only=^never)
	$(if $(ARGS),,$(MAKE) test-lowest test-campaigns)
	$(if $(ARGS),,rm -r .cache/passed)
test-slow: setup .venv/.compiled #: run the slow tests, and one part of the extended ones: PART=1 to 12, by default chosen by the commit
	$(PYTEST) -m "slow or extended" --part=$(or $(PART),commit) $(ARGS)
# As many nemeses as have time, in turn. How fast a shared machine recovers is not asserted here.
test-campaigns: setup #: run two short campaigns: every kind of fault on a real cluster, and the HTTP fuzzer
	$(MAKE) chaos CHAOS_SECONDS=120 CHAOS_RATE=50 SEED=1 OUT="$$(mktemp -d)/run" ARGS='--rate 400 --recovery-ms 15000 --p99-ms 5000'
	$(MAKE) fuzz-http EXAMPLES=3 SEED=1
test-stress: setup #: run the tests in ARGS several times while repeatedly pausing their processes for 0.7 s: RUNS=10
	$(PY) -m tests.stress $(if $(RUNS),--runs $(RUNS)) $(ARGS)
test-lowest: setup #: test the code that uses each dependency with its lowest permitted version
	$(PY) -m tests.lowest $(ARGS)
coverage: setup $(SAFETY) #: measure the branch coverage of raft/ by its unit tests; fails unless the SAFETY modules reach 100 %
	$(PY) -m coverage run -m pytest tests/unit/holdfast_raft $(ARGS)
	$(PY) -m coverage report
	$(PY) -m coverage report --fail-under=100 $(SAFETY)
check: lint types lint-proto ## run the checks that must pass before a commit: lint, types, layers, protos, repository rules
	$(PYTEST) tests/repo
lint: setup #: run ruff, Biome for the console, and the check of the layers in ARCHITECTURE.md
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/lint-imports --no-cache --no-logo
	.ci/npm-tool biome check --error-on-warnings
lint-proto: setup #: run buf, and check that the committed stubs match proto/
	$(PY) tests/repo/stubs.py
	.ci/buf lint
lint-clients: #: lint all Go code, and lint and test the Go, Java and Node.js packages (needs Go, npm, Maven)
	! gofmt -d client/go examples/go bench tests 2>&1 | grep .
	for module in client/go examples/go tests/conformance/drivers; do go vet -C $$module -trimpath ./... || exit; done
	go vet -C client/go -trimpath $(GOLOAD)
	go test -C client/go -trimpath .
	npm ci --prefix client/node --no-audit --no-fund --prefer-offline && npm test --prefix client/node
	MAVEN_OPTS="$(SHORT_LIVED_JVM) $$MAVEN_OPTS" mvn --batch-mode --quiet --file client/java test spotless:check pmd:check
types: setup #: run mypy --strict
	.venv/bin/mypy
format: setup ## format the code and apply automatic fixes, with ruff and Biome
	.venv/bin/ruff check --fix-only .
	.venv/bin/ruff format .
	.ci/npm-tool biome check --write
proto: setup ## regenerate the committed stubs from proto/
	$(PY) tests/repo/stubs.py --write
docs: setup ## regenerate the tables in docs/reference from the code, and the Grafana dashboards from their source
	$(PY) tests/repo/reference.py --write
	$(PY) -m tests.repo.dashboards
site: setup ## build the manual, with search and the Python API reference, into build/site; a broken link fails it
	PATH="$(CURDIR)/.venv/bin:$$PATH" mkdocs build
	@echo 'To read it, run: python3 -m http.server --bind 127.0.0.1 --directory build/site'
dist: setup #: build the wheel, source package, three client packages, image, chart and checksums in dist/ (root; BASE=, PACKAGES=)
	.ci/dist
dist-cluster: #: start three nodes from the image in dist/, as the image's user, then put and get a key (root)
	.ci/dist-cluster

test-deploy: setup #: run the files in deploy/ under the engine that they are written for
	$(call variant,ENGINE)
#- ENGINE=systemd: test `node install` and the units under systemd, in an emulated Debian guest (root, QEMU, mmdebstrap)
test-deploy.systemd = $(PY) -m tests.engines.systemd
#- ENGINE=docker: test the image in dist/ and the compose file under Docker, in the same guest (also needs micromamba)
test-deploy.docker = $(PY) -m tests.engines.docker
#- ENGINE=kubernetes: test the chart and manifests with a real control plane and real nodes (root, micromamba, Go; ARGS=--help)
test-deploy.kubernetes = $(PY) -m tests.engines.kubernetes $(ARGS)

manifests: setup #: render deploy/kubernetes and the backup CronJob from the Helm chart (helm)
	$(PY) -m tests.repo.chart
vendor: #: download the console's libraries again, in the versions listed in .ci/vendor
	.ci/vendor
pictures: setup #: take screenshots of the console on a real cluster, into .cache/pictures: VIEWS="overview nodes?id=2" (ARGS=--help)
	$(PY) -m tests.console.pictures $(foreach view,$(VIEWS),'$(view)') $(ARGS)
readme-picture: setup #: retake the screenshot docs/images/console.png, from `holdfast dev --fleet`
	$(PY) -m tests.console.readme_picture
sim: setup #: run simulated clusters under seeded faults: SEEDS=3000 or FIRST:END, PROFILE=, REPLICAS=1|3|5, RESULTS=file
	$(PY) -m tests.sim run --seeds $(or $(SEEDS),300) $(if $(PROFILE),--profile $(PROFILE)) \
	  $(if $(REPLICAS),--replicas $(REPLICAS)) $(if $(RESULTS),--results $(RESULTS))
sim-planted: setup #: search for a schedule that finds each planted bug; ARGS="--recorded --write" replaces those that no longer do
	$(PY) -m tests.planted.search $(ARGS)
virtual: setup #: run whole nodes and the real SDK in virtual time, under seeded faults: SEEDS=100 or FIRST:END (ARGS=--help)
	$(PY) -m tests.virtual run --seeds $(or $(SEEDS),100) $(ARGS)
differential: setup #: compare write-behind with plain SQL on generated programs: SEEDS=200 or FIRST:END, DATABASE=, RESULTS=file
	$(PY) -m tests.differential --seeds $(or $(SEEDS),200) $(if $(DATABASE),--database $(DATABASE)) \
	  $(if $(RESULTS),--results $(RESULTS)) $(ARGS)

chaos: setup #: inject faults into a real cluster under load, and check the outcome; the default is SCENARIO=all
	$(call variant,SCENARIO,all)
#- SCENARIO=all: inject each kind of fault in turn into a real 3-node cluster, as time allows: CHAOS_SECONDS=600, SEED=, OUT=a new folder
chaos.all = $(PY) -m holdfast_chaos run --scenario all --time $(or $(CHAOS_SECONDS),600) $(if $(CHAOS_RATE),--rate-min $(CHAOS_RATE)) \
  --rate 1200 $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=hosts: kill a node, rotate certificates and CA, and move a node, on three TLS hosts at 1000 operations/s; no call may fail (root)
chaos.hosts = $(PY) -m holdfast_chaos run --hosts --nemesis kill-leader,rotate-certificate,replace-ca,move-node --in-order \
  --no-errors --deadline 5 --workload session --rate 1200 --rate-min 1000 --clients 4 --in-flight 60 \
  $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=upgrade: upgrade from the latest release (or RELEASE=a later commit), roll back, upgrade and finalize; no call may fail: WORKLOAD=counter
chaos.upgrade = $(PY) -m holdfast_chaos run --release $(or $(RELEASE),latest) --nemesis upgrade,downgrade,upgrade,finalize \
  --in-order --no-errors --deadline 5 --workload $(or $(WORKLOAD),counter) --rate 300 --leases $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=cache: test Cached and near caches under kills, partitions, pauses, splits and merges: CHAOS_SECONDS=90
chaos.cache = $(PY) -m holdfast_chaos run --workload cache $(SERVICE_CHAOS)
#- SCENARIO=fleet: test device documents under the same faults plus shard moves, on four nodes: CHAOS_SECONDS=90
chaos.fleet = $(PY) -m holdfast_chaos run --workload fleet --nodes 4 $(SERVICE_CHAOS)
#- SCENARIO=time: test short TTLs and 1 s locks under every fault that does not disturb the clocks: CHAOS_SECONDS=600
chaos.time = $(PY) -m holdfast_chaos run --scenario time --time $(or $(CHAOS_SECONDS),600) --rate 40 --rate-min 5 --clients 3 \
  --p99-ms 60000 --recovery-ms 10000 $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=unary: test unary calls from stubs under kills, pauses, splits and merges: WORKLOAD=register, CHAOS_SECONDS=90
chaos.unary = $(PY) -m holdfast_chaos run --unary --workload $(or $(WORKLOAD),register) --in-flight 8 $(SERVICE_CHAOS)
#- SCENARIO=recover: destroy a majority of the nodes under load and recover, once per seed: SEEDS=50, OUT=a folder to resume in
chaos.recover = $(PY) -m holdfast_chaos recover --seeds $(or $(SEEDS),50) $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=write-behind: kill and pause workers, nodes and PostgreSQL under a write-behind job: FAULTS=100, about 5 min
chaos.write-behind = $(PY) -m holdfast_chaos write-behind --faults $(or $(FAULTS),100) $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=follow: change followed tables with plain SQL under the same faults: SEEDS=100, OUT=a folder to resume in
chaos.follow = $(PY) -m holdfast_chaos follow --seeds $(or $(SEEDS),100) $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=rollout: check that a bad rollout to 10 000 devices stops by itself, and that a good one reaches 100 000 despite kills
chaos.rollout = $(PY) -m holdfast_chaos rollout $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=mqtt: measure delta latency with 1000 MQTT devices, then restart the broker, bridge and nodes (needs Mosquitto)
chaos.mqtt = $(PY) -m holdfast_chaos mqtt $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=zoo: check rollouts and --differs against the settings that many kinds of firmware really run: SEEDS=300, OUT=a folder to resume in
chaos.zoo = $(PY) -m holdfast_chaos zoo --seeds $(or $(SEEDS),300) $(if $(OUT),--out $(OUT)) $(ARGS)
#- SCENARIO=rolling-restart: test a rolling restart under load and a drain, on three hosts with three processes each (needs a quiet machine)
chaos.rolling-restart = $(PY) -m pytest tests/integration/rolling_restart.py $(ARGS)
#- SCENARIO=growth: add three nodes and drain them again; no write may fail, and the shards must end up balanced (ARGS=--help)
chaos.growth = $(PY) -m tests.integration.growth $(ARGS)
#- SCENARIO=reshape-crashes: kill nodes at random moments of splits, merges and moves: SEED= (ARGS=--help)
chaos.reshape-crashes = $(PY) -m tests.integration.reshape_crashes $(if $(SEED),--seed $(SEED)) $(ARGS)

conformance: setup #: test six gRPC clients directly, with TLS, and through nginx and HAProxy; prints a matrix (ARGS=--help)
	$(PY) -m tests.conformance $(ARGS)
clients: setup #: test the packages and bare stubs under long faults, and measure each package's overhead; prints targets (ARGS=--help)
	$(PY) -m tests.clients $(ARGS)
fuzz-http: setup #: validate the OpenAPI file, and fuzz a real node with schemathesis: EXAMPLES=100 per method, SEED=
	$(PY) -m tests.fuzz.http_api --examples $(or $(EXAMPLES),100) $(if $(SEED),--seed $(SEED)) $(ARGS)

example: setup #: run an example from start to end; the default is SCENARIO=cache
	$(call variant,SCENARIO,cache)
#- SCENARIO=cache: load an HTTP service on PostgreSQL with and without the cache, and chart the difference
example.cache = $(PY) -m examples.settings_service $(ARGS)
#- SCENARIO=write-behind: show the same service accepting writes while its database is down, and a worker storing them later
example.write-behind = $(PY) -m examples.settings_service.write_behind $(ARGS)
#- SCENARIO=regions: fail over between two regions 50 ms apart by the runbook, and print the measurements (root; ARGS=--help)
example.regions = $(PY) -m holdfast_chaos regions $(if $(OUT),--out $(OUT)) $(ARGS)

bench: setup #: run benchmarks; the default is SUITE=speed
	$(call variant,SUITE,speed)
#- SUITE=speed: benchmark against PostgreSQL, etcd and Redis (needs Go); or compare with BEFORE=latest or a later commit (ROWS=fleet,standard,...; ARGS=--help)
bench.speed = $(PY) -m bench $(if $(BEFORE),--before $(BEFORE)) $(if $(ROWS),--rows $(ROWS)) $(ARGS)
#- SUITE=fleet: import, search, export and back up a whole fleet of devices, beside PostgreSQL (ARGS="--devices 100000 import export"; ARGS=--help)
bench.fleet = $(PY) -m bench.whole_fleet $(ARGS)
#- SUITE=job: follow a table, serve groups, lose a node, undo a rollout and restore, in parts that resume (ARGS="FOLDER --devices 100000"; ARGS=--help)
bench.job = $(PY) -m bench.whole_job $(ARGS)
#- SUITE=outages: compare Holdfast and Redis under Django, FastAPI and Flask during cache outages, about 11 min (ARGS=--help)
bench.outages = $(PY) -m bench.outages $(ARGS)

.venv/.server: pyproject.toml .ci/venv
	@PYTHON="$(PYTHON)" .ci/venv server
	@touch $@
.venv/.ready: pyproject.toml .ci/venv
	@PYTHON="$(PYTHON)" .ci/venv dev
	@touch .venv/.server $@
# In a new checkout, each worker would compile the same tests and libraries. Errors show in the run that follows.
.venv/.compiled: | .venv/.ready
	@for half in tests/unit --ignore=tests/unit; do $(PY) -m pytest --collect-only $$half >/dev/null 2>&1 & done; wait
	@touch $@

.PHONY: help help-all setup run demo test-unit test test-all test-slow test-campaigns test-stress test-lowest coverage check lint \
  lint-proto lint-clients types format proto docs site dist dist-cluster test-deploy manifests vendor pictures \
  readme-picture sim sim-planted virtual differential chaos conformance clients fuzz-http example bench
