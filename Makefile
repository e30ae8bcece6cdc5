# The project's verbs, for people and CI alike. `make` lists them.
PY := .venv/bin/python
# Who may lead, what commits, what is durable, when a read is true: an untested branch here may lose a write.
SAFETY := $(foreach module,consensus/guard wal/wal consensus/reads/read_index consensus/election,raft/holdfast_raft/$(module).py)
SERVICE_CHAOS = --nemesis kill-leader,isolate-leader,partition-clients,pause-leader,pause-follower,reshape \
  --time $(or $(CHAOS_SECONDS),90) --interval 2 --clients 3 --rate 150 --rate-min 20 $(if $(SEED),--seed $(SEED)) \
  $(if $(OUT),--out $(OUT)) $(ARGS)
.DEFAULT_GOAL := help

help:    ## list the verbs
	@sed -n 's/^\([a-z-]*\):.*## /  make \1	/p' Makefile | expand -t 22
setup: .venv/.ready ## create .venv and install the project with everything it needs
run: setup ## start a 3-node cluster on this machine (state in ./.holdfast, Ctrl-C stops it)
	@exec .venv/bin/holdfast dev --data ./.holdfast $(ARGS)
test: setup ## every test: unit, property, simulation, integration with real processes
	$(PY) -m pytest $(ARGS)
coverage: setup $(SAFETY) ## branches of raft/ its unit tests take; fails unless those of SAFETY are all taken
	$(PY) -m coverage run -m pytest tests/unit/holdfast_raft
	$(PY) -m coverage report
	$(PY) -m coverage report --fail-under=100 $(SAFETY)
check: setup lint types ## what must hold before a commit: lint, types, layers, stubs, protos, repository rules
	$(PY) tests/repo/stubs.py
	.ci/buf lint
	$(PY) -m pytest tests/repo
lint: setup ## ruff and the layers of ARCHITECTURE.md
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/lint-imports --no-cache --no-logo
types: setup ## mypy --strict
	.venv/bin/mypy
format: setup ## let ruff rewrite what it can
	.venv/bin/ruff check --fix-only .
	.venv/bin/ruff format .
proto: setup ## make the committed stubs from proto/
	$(PY) tests/repo/stubs.py --write
docs: setup ## make the tables of docs/reference from the code
	$(PY) tests/repo/reference.py --write
sim: setup ## simulated clusters under seeded faults: SEEDS=3000 or FIRST:END, PROFILE=, REPLICAS=1|3|5, RESULTS=file
	$(PY) -m tests.sim run --seeds $(or $(SEEDS),300) $(if $(PROFILE),--profile $(PROFILE)) \
	  $(if $(REPLICAS),--replicas $(REPLICAS)) $(if $(RESULTS),--results $(RESULTS))
sim-planted: setup ## find every planted bug by the simulator (ARGS=--recorded: at its recorded seed, a minute)
	$(PY) -m tests.planted.search $(ARGS)
chaos: setup ## break a real 3-node cluster, every nemesis that has room, in turn: CHAOS_SECONDS=600, SEED=, OUT=a new folder
	$(PY) -m holdfast_chaos run --scenario all --time $(or $(CHAOS_SECONDS),600) --rate-min $(or $(CHAOS_RATE),50) \
	  --rate 1200 $(if $(SEED),--seed $(SEED)) $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-hosts: setup ## three hosts, TLS, 1000 operations/s: a kill, new certificates, a new CA, a move; no call may fail (root)
	$(PY) -m holdfast_chaos run --hosts --nemesis kill-leader,rotate-certificate,replace-ca,move-node --in-order \
	  --no-errors --deadline 5 --workload session --rate 1200 --rate-min 1000 --clients 4 --hands 60 \
	  $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-upgrade: setup ## RELEASE=5b9dee7 to this checkout, back, forward, finalized, under load; no call may fail
	$(PY) -m holdfast_chaos run --release $(or $(RELEASE),5b9dee7) --nemesis upgrade,downgrade,upgrade,finalize \
	  --in-order --no-errors --deadline 5 --workload counter --rate 300 $(if $(OUT),--out $(OUT)) $(ARGS)
chaos-cache: setup ## Cached and near caches under kills, partitions, pauses, splits and merges: CHAOS_SECONDS=90
	$(PY) -m holdfast_chaos run --workload cache $(SERVICE_CHAOS)
chaos-fleet: setup ## device documents under the same faults and moves, on four nodes: CHAOS_SECONDS=90
	$(PY) -m holdfast_chaos run --workload fleet --nodes 4 $(SERVICE_CHAOS)
example: setup ## an HTTP service over PostgreSQL, without and with the cache, under load; draws the difference
	$(PY) -m examples.settings_service $(ARGS)
bench: setup ## measure beside etcd and Redis, about 15 min (needs Go), or BEFORE=COMMIT (ROWS=put-256,...; ARGS=--help)
	$(PY) -m bench $(if $(BEFORE),--before $(BEFORE)) $(if $(ROWS),--rows $(ROWS)) $(ARGS)
bench-scale: setup ## curves: shards, keys, values, callers, watchers, connections, hot, overload, churn (CURVES=, POINTS=)
	$(PY) -m bench.scale $(if $(CURVES),--curves $(CURVES)) $(if $(POINTS),--points $(POINTS)) $(ARGS)

.venv/.ready: pyproject.toml .ci/venv
	@PYTHON="$(PYTHON)" .ci/venv

.PHONY: help setup run test coverage check lint types format proto docs sim sim-planted chaos chaos-hosts chaos-upgrade \
  bench bench-scale chaos-cache chaos-fleet example
