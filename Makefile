# Everything a developer runs. `make` alone explains.
SHELL := bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.PHONY: bytecode zookeeper help setup demo playground test test-extended test-newest test-compose test-all test-interop lint format types sim sim-mutants lifecycle lifecycle-mutants differential chaos soak bench bench-features bench-peers proto reference docs packages images clean

python := .venv/bin/python
packages := client/magnetar serverlib metadata ledger bookie tenants broker server
installed := .venv/.set-up
requirements := pyproject.toml constraints.txt scripts/setup
install = PYTHON="$(PYTHON)" scripts/setup

# The set-up compiles no library, so Python must keep what it compiles at the first import.
unexport PYTHONDONTWRITEBYTECODE
# Servers that start together would each compile the same modules.
compile = $(python) -m compileall -q $(packages) && $(python) -c 'import magnetar.cli.app, server.commands.tree, server.parts'
# With `loadfile`, pytest-xdist can wait forever after it has replaced a crashed worker.
by_file := --dist loadfile --max-worker-restart 0

help: ## Show this list
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{ printf "%-15s %s\n", $$1, $$2 }'

setup: bytecode .venv/.tests-compiled ## Create .venv with everything that this tree needs (make setup PYTHON=python3.14)

ifeq ($(origin PYTHON),command line)
.PHONY: $(installed) .venv/.demo-set-up .venv/.playground-set-up
endif

$(installed): $(requirements)
	@$(install)
	@touch .venv/.demo-set-up .venv/.playground-set-up

.venv/.demo-set-up: $(requirements)
	@$(install) server
	@touch $@

.venv/.playground-set-up: $(requirements)
	@$(install) server 'confluent-kafka[avro]' paho-mqtt pika
	@touch $@

bytecode: $(installed)
	@$(compile)

# Collecting the tests compiles them and what they import. Otherwise each worker would do that.
# The run that follows reports any error.
.venv/.tests-compiled: $(installed)
	@$(python) -m pytest --collect-only -qq >/dev/null 2>&1 || true
	@touch $@

demo: .venv/.demo-set-up ## Stripe flights over a cluster, add a bookie, kill a bookie and a broker, compare the result
	@$(compile)
	@$(python) -m demo

playground: .venv/.playground-set-up ## Run a local cluster with sample traffic and print its console's address; Ctrl-C stops it
	@$(compile)
	@$(python) -m demo.playground

zookeeper: $(installed) ## Download the ZooKeeper that tests run into .cache
	@$(python) server/local/download.py .cache/zookeeper \
		|| echo "tests use Debian's ZooKeeper if it is installed, or the jars in ZOOKEEPER_JARS" >&2

.cache/axe.js: scripts/download_axe.py | $(installed)
	@$(python) $< $@ || echo "the browser tests are skipped without axe-core" >&2

# It has a folder of its own, because it declares that it needs an older protobuf than .venv has.
.venv/generator: proto/requirements.txt | $(installed)
	@rm -rf $@
	@$(python) -m pip install --quiet --disable-pip-version-check --no-deps --only-binary :all: --target $@ --requirement $< \
		|| echo "protobuf code cannot be generated or checked here; its generator is built for Python 3.14" >&2

test: $(installed) ## Run what every change must pass: style, types, architecture, tests
	@$(MAKE) --no-print-directory --jobs 2 types .venv/.tests-compiled bytecode zookeeper .cache/axe.js .venv/generator lint
	@$(python) -m pytest -n 4 $(by_file) -m "not slow and not extended"

test-extended: bytecode zookeeper .cache/axe.js ## Run the longer tests and further seeds that CI runs after `make test`
	@$(python) -m pytest -n 5 $(by_file) --durations 15 -m "extended and not slow"

TESTS ?= tests/client
test-newest: ## Run the SDK's tests with the newest libraries, in .cache/newest
	@$(install) --newest
	@.cache/newest/bin/python -m pip freeze --exclude-editable | { grep -vixFf constraints.txt || true; }
	@.cache/newest/bin/python -m pytest -n 2 $(by_file) -m "not slow" $(TESTS)

test-compose: bytecode ## Run the README's cluster in your Docker engine, kill its brokers, and scale it
	@docker info >/dev/null || { echo "no Docker engine responds; start one, or see scripts/private-engine" >&2; exit 1; }
	@$(python) -m pytest -m compose tests/deploy tests/chaos/test_runs.py

test-all: bytecode zookeeper .cache/axe.js .venv/generator lint types ## Run all tests, including the slow ones
	@status=0; $(python) -m pytest -n 2 $(by_file) -m "not alone" || status=$$?; \
		[ $$status -gt 1 ] || $(python) -m pytest -m alone; exit $$status

test-interop: bytecode zookeeper ## Run other systems' clients, and their own tests (needs `scripts/system-packages interop`)
	@$(python) -m tests.interop.pulsar_clients
	@$(python) -m tests.interop.go_suite
	@$(python) -m tests.interop.kafka_clients
	@$(python) -m tests.interop.rabbitmq_clients
	@$(python) -m tests.interop.mqtt_clients
	@$(python) -m tests.interop.rocketmq_clients

lint: $(installed) ## Check style, formatting and the dependencies between packages
	@$(python) -m ruff check .
	@$(python) -m ruff format --check --quiet .
	@.venv/bin/lint-imports --no-logo --no-cache

format: $(installed) ## Format the code and sort its imports
	@$(python) -m ruff check --quiet --select I --fix .
	@$(python) -m ruff format --quiet .

types: $(installed) ## Run mypy --strict on the source
	@$(python) -m mypy $(packages)

SEEDS ?= 200
sim: $(installed) ## Run the simulator over SEEDS seeds from SEED on, or from a random one (make sim SEEDS=2000 SEED=1)
	@PYTHONHASHSEED=0 $(python) -m tests.sim.run --seeds $(SEEDS) $(if $(SEED),--seed $(SEED)) --jobs 2

sim-mutants: bytecode ## Check that the simulator finds each known defect
	@PYTHONHASHSEED=0 $(python) -m tests.sim.mutants --jobs 2

STEPS ?= 40
lifecycle: bytecode ## Compare clusters with the lifecycle model over SEEDS seeds (make lifecycle SEEDS=200 STEPS=40 SEED=1)
	@$(python) -m tests.lifecycle --seeds $(SEEDS) $(if $(SEED),--seed $(SEED)) --steps $(STEPS) --jobs 3

SYSTEM ?= kafka
differential: bytecode ## Compare Magnetar with Pulsar, Kafka, RabbitMQ or Mosquitto on random steps (make differential SYSTEM=rabbitmq MINUTES=20)
	@$(python) -m tests.differential $(SYSTEM) $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED))

lifecycle-mutants: bytecode ## Check that the lifecycle test finds each known fault, from random seeds
	@$(python) -m tests.lifecycle.mutants --jobs 3

FORM ?= processes
MINUTES ?= 0
SITES ?= 1
chaos: bytecode zookeeper ## Break a real cluster under load (make chaos SEED=1 MINUTES=30 FORM=processes SCENARIO=1,2+6)
	@$(python) -m tests.chaos --form $(FORM) --seed $(or $(SEED),1) --minutes $(MINUTES) --sites $(SITES) --scenario "$(SCENARIO)"

soak: bytecode zookeeper ## Run all protocols and features under random faults, by default for 90 minutes (make soak MINUTES=20 SEED=1)
	@MINUTES=$(if $(filter-out 0,$(MINUTES)),$(MINUTES),90) SEED=$(or $(SEED),1) \
		$(python) -m pytest -s tests/chaos/test_long_run.py

bench: bytecode zookeeper ## Measure failures, large backlogs and many clients
	@$(python) -m bench

bench-features: bytecode ## Time each feature beside its plain path and the last release (needs micromamba)
	@$(python) -m bench.features

bench-peers: bytecode zookeeper ## Compare with Kafka, Pulsar and RabbitMQ (needs `scripts/system-packages peers` and micromamba)
	@scripts/setup peers
	@$(python) -m bench.peers

proto: .venv/generator ## Generate the committed code from proto/
	@PYTHON="$(CURDIR)/$(python)" proto/generate.sh

reference: $(installed) ## Generate the pages on commands, settings and metrics from the code
	@$(python) scripts/write_reference.py

.venv/.docs-set-up: $(installed)
	@scripts/setup docs
	@touch $@

# Built from scratch, because an incremental build does not check the links of unchanged pages.
docs: .venv/.docs-set-up ## Build the documentation site in build/docs; a broken link fails the build
	@rm -rf build/docs
	@$(python) -m sphinx --quiet --fail-on-warning --conf-dir docs . build/docs
	@echo "open build/docs/index.html"

PACKAGES ?= dist
packages: $(installed) ## Build the wheel and the source package in dist/, or in PACKAGES=FOLDER
	@$(python) -m pip wheel --quiet --no-deps --wheel-dir $(PACKAGES) .
	@$(python) -c 'from setuptools import build_meta; build_meta.build_sdist("$(PACKAGES)")' >/dev/null

images: ## Build the container images
	@deploy/build-images.sh

clean: ## Remove the virtual environment and every cache
	rm -rf .venv build dist *.egg-info client/*.egg-info client/build \
		.mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
