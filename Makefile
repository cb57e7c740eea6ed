# The commands of the project. Every target creates the environment it needs; `make help` lists them.
#
#   make PYTHON=python3.14 VENV=.venv-314 test    another interpreter, beside the first environment
#   make PYTEST_ARGS="-k cli" test                some of the tests

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
SHELL := /bin/sh

# The first interpreter on the PATH that can install Synod. If none can, the first that is recent enough, for which the
# installation then says what is missing.
PYTHON ?= $(shell fallback=; for python in python3 python3.15 python3.14 python3.13 python3.12 python3.11; do \
	"$$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || continue; \
	{ "$$python" -c 'import ensurepip' && "$$python" scripts/check_compiler.py; } 2>/dev/null && echo "$$python" && exit; \
	fallback=$${fallback:-$$python}; done; echo "$$fallback")
VENV ?= .venv
BIN := $(VENV)/bin
PYTEST_ARGS ?=
# The tested versions of all dependencies. `make CONSTRAINTS= VENV=.venv-newest test` installs the newest instead.
CONSTRAINTS ?= constraints.txt
# Variables, not options: only they also reach the environment in which an older pip builds the package.
PIP_INSTALL = PIP_CONSTRAINT="$(CONSTRAINTS)" PIP_BUILD_CONSTRAINT="$(CONSTRAINTS)" \
	$(BIN)/python -m pip install --quiet --disable-pip-version-check
# One more than there are cores, up to four: some tests wait for replicas, but each worker imports all test modules.
WORKERS ?= $(shell "$(PYTHON)" -c 'import os; print(min(4, (os.cpu_count() or 1) + 1))')
PROTOCOL ?= multipaxos
ALL_PROTOCOLS = $(shell $(BIN)/python -c 'from replica.consensus.registry import BUILT_IN; print(*sorted({*BUILT_IN} - {"null"}))')
SEEDS ?= 0:1000
JOBS ?= 2
EXAMPLES ?= 2000
STORE_ARGS ?=
ZOO_ARGS ?=
MUTANTS_ARGS ?=
FUZZ_ARGS ?=
MODEL_ARGS ?=
PEERS_ARGS ?=
FIGURES_ARGS ?=
BENCH_ARGS ?=
# MLflow is measured on the same interpreter as Synod, which that of .peers need not be.
MLFLOW_VENV ?= $(VENV)-mlflow

# The generator has no wheels for Python 3.13 and later, and wants an older protobuf: it lives by itself.
PROTOS_VENV ?= .venv-protos
PROTOS_PYTHON ?= $(shell for python in "$(PYTHON)" python3.12 python3.11 python3; do \
	"$$python" -c 'import sys; sys.exit(sys.version_info[:2] not in {(3, 11), (3, 12)})' 2>/dev/null \
	&& echo "$$python" && break; done)

.PHONY: help
help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-17s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))
	@printf '  make %-17s %s\n' test-AREA 'test and test-heavy for one of: $(AREAS)'

.PHONY: demo
demo: $(VENV)/.stamp-demo ## real metadata calls from three regions under two protocols, a lost region, a verdict and a report
	@$(BIN)/synod bench suite demo --only metadata --only region-loss --brief

.PHONY: bench
bench: $(VENV)/.stamp-demo ## five Paxos variants in containers, on a shaped network, under metadata calls; repeat it to resume
	@$(BIN)/synod bench suite variants --resume --brief $(BENCH_ARGS)

# Every test module is in one area.
AREAS := protocols store network deploy metadata tracking console datasets bench project
packages = $(wildcard $(foreach name,$(1),tests/unit/$(name) tests/integration/$(name)))
TRACKING := $(addprefix tests/unit/metadata/,runs tracking)
TESTS_protocols := $(call packages,consensus driver simulation verification) tests/simulation
TESTS_store := $(call packages,backup kv node peering storage) tests/formats tests/store_simulation
TESTS_network := $(call packages,client gateways rpc transport wire)
TESTS_deploy := $(call packages,access complete_backup deploy) tests/faults tests/soak
TESTS_metadata := $(filter-out $(TRACKING),$(patsubst %/__init__.py,%,$(wildcard tests/unit/metadata/*/__init__.py))) \
	$(wildcard tests/unit/metadata/test_*.py) tests/counts
TESTS_tracking := $(TRACKING) $(call packages,integrations) tests/integration/metadata tests/model tests/laws
TESTS_console := $(call packages,console)
TESTS_datasets := $(call packages,datasets filestore)
TESTS_bench := $(call packages,bench)
TESTS_project := $(call packages,cli files replica system text) tests/golden tests/last_release tests/repository

TESTS_quick := $(addprefix tests/unit/,consensus driver kv node peering gateways transport storage/log/test_log.py \
	$(addprefix metadata/,objects/test_objects.py assets/test_assets.py assets/test_promotions.py \
	runs/lifecycle/test_runs.py query/test_metrics.py query/test_queries.py)) \
	tests/golden tests/repository/test_promises.py tests/repository/test_documentation.py

# The tests that need only Python and loopback. The marker `heavy` divides them; an area has both kinds.
MARKERS := not slow and not peers and not emulator and not docker
test quick: MARKERS += and not heavy
test-heavy: MARKERS += and heavy

.PHONY: test test-heavy quick $(AREAS:%=test-%)
test: ## the tests to run before a commit: every area, in minutes
test-heavy: ## the sweeps, variants and long scenarios that `make test` leaves out
quick: # the linter, and the core of `make test`
test-protocols: # consensus protocols, the simulator and the history checker
test-store: # the state machine, storage and the replica
test-network: # the client, gRPC, the transport and etcd's API
test-deploy: # cluster management, access control and faults
test-metadata: # objects, queries, metrics, backups and imports of metadata
test-tracking: # runs, spools, metadata on real replicas, its model and its laws
test-console: # the console, MLflow's API and artifact roots
test-datasets: # datasets, error detection and model inspection
test-bench: # benchmarks, reports and the advisor
test-project: # the CLI, the manual, packaging and compatibility
test test-heavy quick $(AREAS:%=test-%): $(VENV)/.stamp-dev
	@$(if $(filter quick,$@),$(BIN)/ruff check .)
	@$(BIN)/python -m compileall -q synod replica bench deploy # once, and not in each process that a test starts
	@env -u PYTHONDONTWRITEBYTECODE SHORT_SWEEPS=1 HIDE_PEERS=1 $(BIN)/python -m pytest --tmpfs -n $(WORKERS) --dist worksteal \
		-m "$(MARKERS)" $(TESTS_$(@:test-%=%)) $(PYTEST_ARGS)

# Modules are compiled when they are first imported, because most never are.
$(VENV)/.stamp-all: PIP_ARGS := --no-compile

.PHONY: install-all
install-all: $(VENV)/.stamp-all ## install the Python packages of every step of .ci/run at once
	@touch $(VENV)/.stamp-dev $(VENV)/.stamp-docs $(VENV)/.stamp-peers

.PHONY: peers
peers: $(VENV)/.stamp-dev $(VENV)/.stamp-peers ## install etcd, Kubernetes, MLflow, PyTorch, an S3 server and a browser into .peers (PEERS_ARGS=--help)
	@$(BIN)/python scripts/install_peers.py $(PEERS_ARGS)

.PHONY: test-peers
test-peers: peers ## the tests against those programs and the last release; a skip is a failure
	@env -u PYTHONDONTWRITEBYTECODE $(BIN)/python -m pytest --peers -n 2 --dist loadfile $(PYTEST_ARGS)

.PHONY: test-last-release
test-last-release: $(VENV)/.stamp-dev ## the examples of the last release's manual, against this code
	@env -u PYTHONDONTWRITEBYTECODE SHORT_SWEEPS=1 $(BIN)/python -m tests.last_release --tmpfs -n $(WORKERS) \
		--dist worksteal $(PYTEST_ARGS)

.PHONY: test-make-bench
test-make-bench: $(VENV)/.stamp-dev ## a short form of `make bench`, with the build of its image; skipped without Docker
	@if docker version >/dev/null 2>&1; then tests/support/base_image.sh python:3.14-slim-bookworm; fi
	@env -u PYTHONDONTWRITEBYTECODE $(BIN)/python -m pytest -rs tests/integration/bench/test_make_bench.py

.PHONY: test-all
test-all: $(VENV)/.stamp-dev ## every test, the slow ones and those for Docker or an emulator included
	@$(BIN)/python -m pytest $(PYTEST_ARGS)

.PHONY: lowest
lowest: ## the tests of node, client, RPC and storage with the lowest releases that pyproject.toml allows
	"$(PYTHON)" -m venv .venv-lowest
	"$(PYTHON)" scripts/lowest.py > .venv-lowest/constraints.txt
	.venv-lowest/bin/pip install -q -c .venv-lowest/constraints.txt -e ".[test,console,load,oidc]"
	.venv-lowest/bin/python -m pytest -n 2 -m "not slow and not emulator and not docker" \
		tests/unit/node tests/unit/client tests/unit/rpc tests/unit/storage tests/integration/node/process/test_process.py \
		tests/integration/node/telemetry/test_metrics.py $(PYTEST_ARGS)

.PHONY: constraints
constraints: $(VENV)/.stamp-constraints ## move the tested versions of all dependencies to the newest; then run .ci/run
	@$(BIN)/python scripts/constraints.py

.PHONY: check
check: $(VENV)/.stamp-dev ## format, lint, types, import rules, generated code and tables, standard terms, complexity
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy -p synod -p replica -p bench -p deploy
	$(BIN)/lint-imports
	$(BIN)/python scripts/check_protos.py
	$(BIN)/python scripts/docs_reference.py --check
	$(BIN)/python -m bench.figures check
	$(BIN)/python scripts/check_tests.py
	$(BIN)/python scripts/vocabulary.py
	$(BIN)/python scripts/complexity.py

# mypy's time grows exponentially with the nesting of a NumPy expression. `--line-checking-stats FILE` finds such a line.
.PHONY: check-newest-types
check-newest-types: ## the type checker under Python 3.14, which has the newest pinned NumPy
	@"$(PYTHON)" scripts/install_peers.py python-image
	@$(MAKE) --no-print-directory PYTHON=.peers/python-image/bin/python VENV=.venv-types PIP_ARGS=--no-compile .venv-types/.stamp-dev
	.venv-types/bin/mypy -p synod -p replica -p bench -p deploy

.PHONY: docs
docs: $(VENV)/.stamp-docs ## build the manual into build/site; warnings are errors
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build
	@echo "Open build/site/index.html, or serve it with search: $(BIN)/mkdocs serve"

.PHONY: figures
figures: $(VENV)/.stamp-dev $(MLFLOW_VENV)/.stamp ## measure and rewrite the performance page, on a quiet machine (FIGURES_ARGS=--help)
	@$(BIN)/python -m bench.figures run --mlflow $(MLFLOW_VENV)/bin/python $(FIGURES_ARGS)

$(MLFLOW_VENV)/.stamp: | $(VENV)/.stamp-dev
	$(call environment,$(MLFLOW_VENV),$(BIN)/python)
	@$(MLFLOW_VENV)/bin/python -m pip install --quiet --disable-pip-version-check mlflow==3.19.0 psycopg2-binary "psycopg[binary]"
	@touch $@

.PHONY: screenshots
screenshots: $(VENV)/.stamp-dev ## retake the pictures of the console and of a report (needs chromium and chromedriver)
	$(BIN)/python scripts/screenshots.py

.PHONY: format
format: $(VENV)/.stamp-dev ## format the code, repair what can be repaired, and regenerate the manual's references
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .
	$(BIN)/python scripts/docs_reference.py

.PHONY: protos
protos: ## generate replica/wire from protos/
	@if [ -n "$(PROTOS_PYTHON)" ]; then \
		$(MAKE) --no-print-directory $(PROTOS_VENV)/.stamp && \
		PATH="$(abspath $(PROTOS_VENV)/bin):$$PATH" $(PROTOS_VENV)/bin/python scripts/generate_protos.py && \
		$(PROTOS_VENV)/bin/python scripts/check_protos.py --write; \
	elif [ -n "$(PYTHON)" ]; then \
		echo "The generator needs Python 3.11 or 3.12, and there is none here: comparing hashes instead."; \
		"$(PYTHON)" scripts/check_protos.py; \
	else \
		echo "Synod needs Python 3.11 or later; none was found." >&2; exit 1; \
	fi

.PHONY: seeds
seeds: $(VENV)/.stamp-dev ## simulate every fault with 3 replicas and with 5 (PROTOCOL="raft abd" or all, SEEDS=0:1000 JOBS=2)
	@status=0; for protocol in $(if $(filter all,$(PROTOCOL)),$(ALL_PROTOCOLS),$(PROTOCOL)); do for replicas in 3 5; do \
		echo "$$protocol, $$replicas replicas"; \
		$(BIN)/synod simulate --protocol $$protocol --replicas $$replicas --seeds $(SEEDS) --jobs $(JOBS) || status=1; \
	done; done; exit $$status

.PHONY: store-seeds
store-seeds: $(VENV)/.stamp-dev ## simulate whole replicas and clients under faults (SEEDS=0:1000 JOBS=2 STORE_ARGS=--help)
	@$(BIN)/python -m tests.store_simulation $(SEEDS) --jobs $(JOBS) $(STORE_ARGS)

.PHONY: zoo
zoo: $(VENV)/.stamp-dev ## the share of the planted bugs that random seeds find (ZOO_ARGS="--seeds 0:100 --replicas 3 raft")
	@$(BIN)/python -m tests.simulation.zoo --jobs $(JOBS) $(ZOO_ARGS)

.PHONY: pins
pins: $(VENV)/.stamp-dev ## renew the simulator seeds that are pinned in the tests and the manual
	@RENEW_PINS=1 $(BIN)/python -m pytest -q --timeout 1800 tests/simulation $(PYTEST_ARGS)

.PHONY: counts
counts: $(VENV)/.stamp-dev ## regenerate the table of rounds and requests, and its copies in the advisor and the manual
	@$(BIN)/python -m tests.counts

.PHONY: mutants
mutants: $(VENV)/.stamp-mutants ## make the protocol wrong in 240 places and see who notices (MUTANTS_ARGS="--jobs 2")
	@$(BIN)/python -m tests.mutation $(MUTANTS_ARGS)

.PHONY: model
model: $(VENV)/.stamp-dev ## random steps through all entry points of the metadata layer, beside a model (MODEL_ARGS="--steps 100000")
	@$(BIN)/python -m tests.model $(MODEL_ARGS)

.PHONY: laws
laws: $(VENV)/.stamp-dev ## try each law of tracking on fresh examples (EXAMPLES=2000)
	@LAW_EXAMPLES=$(EXAMPLES) $(BIN)/python -m pytest --tmpfs -n $(JOBS) -k "not planted" tests/laws/test_laws.py tests/laws/test_survivors.py $(PYTEST_ARGS)

.PHONY: fuzz
fuzz: $(VENV)/.stamp-dev ## malformed and random input for the gRPC engine, and on every port of running replicas (FUZZ_ARGS="--inputs 100000")
	@$(BIN)/python -m tests.unit.rpc.fuzz $(FUZZ_ARGS)
	@GRPC_VERBOSITY=NONE $(BIN)/python -m tests.fuzz $(FUZZ_ARGS)

.PHONY: clean
clean: ## remove environments, caches and builds
	rm -rf .peers .venv .venv-* "$(VENV)" "$(PROTOS_VENV)" build dist .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# $(call environment,DIR,PYTHON[,CHECK]): a virtual environment, or a clear message why there cannot be one. CHECK is a
# script that its interpreter must pass. A refusal creates nothing, so the next attempt can choose another interpreter.
define environment
	@"$(2)" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || { \
		echo "Synod needs Python 3.11 or later; none was found. Name one with: make PYTHON=/path/to/python3 ..." >&2; \
		exit 1; }
	@"$(2)" -c 'import ensurepip, venv' 2>/dev/null || { \
		echo "$(2) cannot create virtual environments; on Debian and Ubuntu: apt install python3-venv" >&2; \
		exit 1; }
	@$(if $(3),"$(or $(wildcard $(1)/bin/python),$(2))" $(3))
	@[ -x "$(1)/bin/python" ] || { echo "Creating $(1) with $(2)"; "$(2)" -m venv "$(1)"; }
endef

# replica/__init__.py has the version.
$(VENV)/.stamp-%: pyproject.toml replica/__init__.py $(CONSTRAINTS)
	$(call environment,$(VENV),$(PYTHON),scripts/check_compiler.py)
	@echo "Installing Synod into $(VENV) (the first time this takes a minute or two)"
	@$(PIP_INSTALL) $(PIP_ARGS) --editable ".[$(EXTRAS_$*)]"
	@touch $@

EXTRAS_demo := bench,console
EXTRAS_dev := bench,console,dask,data,detection,etcd,examples,inspection,mlflow,oidc,optuna,postgresql,tensorboard,traces,test,dev
EXTRAS_peers := $(EXTRAS_dev),peers
EXTRAS_docs := $(EXTRAS_dev),docs
EXTRAS_all := $(EXTRAS_dev),docs,peers
EXTRAS_constraints := constraints
EXTRAS_mutants := $(EXTRAS_dev),mutation

$(PROTOS_VENV)/.stamp: Makefile
	$(call environment,$(PROTOS_VENV),$(PROTOS_PYTHON))
	@$(PROTOS_VENV)/bin/python -m pip install --quiet --disable-pip-version-check \
		"grpcio-tools==1.62.*" "mypy-protobuf==3.6.*" "setuptools<81"
	@touch $@
