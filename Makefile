# Two commands do everything: `make dev` (a live cluster) and `make test`.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed

MINUTES ?= 10

PIP := -m pip --disable-pip-version-check
INSTALL := install --quiet --constraint tools/constraints.txt

# Tests start hundreds of nodes. Where this is set, each of them compiles every module anew.
export PYTHONDONTWRITEBYTECODE :=

# The order of sets is the same in each run of the tests. `make proof` draws another one.
test slow test-root coverage: export PYTHONHASHSEED := $(or $(QUORATE_TEST_SEED),0)

.PHONY: test-root proof-root suites docs
.PHONY: dev test slow types names rules soak coverage peers systems proof bench regression lint constraints clean

dev: $(STAMP)
	$(BIN)/quorate dev $(OPTIONS)

# A stock Debian lacks ensurepip, so the environment is made without pip and filled from outside.
$(VENV)/bin/python:
	$(PYTHON) -m venv --without-pip $(VENV)

$(STAMP): $(VENV)/bin/python pyproject.toml tools/constraints.txt
	$(PYTHON) $(PIP) --python $(BIN)/python $(INSTALL) --editable . pip
	touch $@

$(VENV)/.tested: $(STAMP)
	$(BIN)/python $(PIP) $(INSTALL) --group dev
	touch $@

lint: $(VENV)/.tested
	$(MAKE) --no-print-directory -j 2 types rules

types:
	$(BIN)/mypy

# Whether a second type checker knows the types of all public names.
names: $(VENV)/.tested
	$(BIN)/python tools/public_types.py

rules:
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/lint-imports
	$(BIN)/python tools/import_rules.py
	$(BIN)/python tools/blocking_classes.py --check
	$(BIN)/python tools/command_reference.py --check
	$(BIN)/python tools/kafka_messages.py --check
	$(BIN)/python tools/engine_table.py --check

# The documentation site, in build/site. Any warning fails it.
docs: $(VENV)/.tested
	$(BIN)/python tools/docs_site.py

# Five at once on two cores: many tests wait for other processes. A file stays in one process,
# so that its servers start once.
IN_PARALLEL := -n 5 --dist loadfile

test: lint
	$(BIN)/pytest $(IN_PARALLEL) --durations=10

# Tests that take seconds each: with a browser, etcdctl or Prometheus, large inputs, many processes.
slow: $(VENV)/.tested
	$(BIN)/pytest $(IN_PARALLEL) --durations=10 -m "slow and not root and not soak and not heavy"

# Tests that make network namespaces, small disks or FUSE mounts. Their nodes drop root.
test-root: $(VENV)/.tested
	@[ "$$(id -u)" = 0 ] || { echo "only root can run these tests"; exit 2; }
	$(BIN)/pytest $(IN_PARALLEL) --durations=10 -m "root and not soak and not heavy"

# Every line and branch of the protocol, by its own tests and the scenarios.
coverage: $(VENV)/.tested
	$(BIN)/coverage run -m pytest -q --hypothesis-profile=long tests/protocol tests/scenarios
	$(BIN)/coverage report

# Servers of other projects, for the benchmark and the tests against real peers.
peers: suites
	sh tools/peers.sh

# The tests of these packages, which are only in their source archives. This needs no root.
suites: $(VENV)/django $(VENV)/universal_pathlib $(VENV)/kazoo $(VENV)/node_modules
$(VENV)/django $(VENV)/universal_pathlib $(VENV)/kazoo: $(VENV)/.tested
	$(BIN)/python $(PIP) download --quiet --constraint tools/constraints.txt --no-deps \
	--no-binary $(@F) --dest $@ $(@F)
	tar --extract --gzip --strip-components 1 --directory $@ --file $@/$(@F)-*.tar.gz

# libSQL's client for JavaScript, an ORM on it, and a client of Kafka.
$(VENV)/node_modules: $(VENV)/.tested
	npm install --silent --ignore-scripts --prefix $(VENV) @libsql/client@0.17.4 drizzle-orm@0.45.4 \
	kafkajs@2.2.4
	touch $@

# Dask, Ray and Spark, under the contract of sorting engines; Spark and its ZooKeeper 3.9 beside
# our gateway. Spark needs a Java runtime.
systems: $(VENV)/.tested
	$(BIN)/python $(PIP) $(INSTALL) --group systems
	$(BIN)/pytest -m heavy --durations=10

# The long forms of the tests: all of them, or those that fit into so many MINUTES.
PROOF = $(BIN)/python tools/proof.py $(if $(filter command line,$(origin MINUTES)),--minutes $(MINUTES))
proof: $(VENV)/.tested
	$(PROOF)

# The parts that an ordinary user's `make proof` with the same MINUTES has left to root.
proof-root: $(VENV)/.tested
	$(PROOF) --root-only

# The tests on another version of Python, in an environment of its own.
python%: INTERPRETER = $@
python%: MARKED = slow or not slow
python%:
	$(INTERPRETER) -m venv .venv-$@
	.venv-$@/bin/python $(PIP) install --quiet --upgrade pip
	.venv-$@/bin/python $(PIP) $(INSTALL) --editable . --group test
	.venv-$@/bin/pytest $(IN_PARALLEL) -m "($(MARKED)) and not root and not soak and not heavy"

# Real nodes under real faults, judged by the simulator's checkers.
soak: $(VENV)/.tested
	$(BIN)/python -m tests.system.soak --minutes $(MINUTES)

# What a release is: the modules that cost most are machine code. The stamp has the time at which
# the build began, so that a file that is changed meanwhile causes another build.
COMPILED := .venv-compiled
$(COMPILED)/.installed: $(VENV)/.tested pyproject.toml $(shell find src -name '*.py')
	rm -rf $(COMPILED) dist
	$(PYTHON) -m venv --without-pip $(COMPILED)
	touch $@.begun
	$(BIN)/python -m build --sdist
	HATCH_BUILD_HOOKS_ENABLE=1 PIP_BUILD_CONSTRAINT=tools/constraints.txt \
	$(BIN)/python $(PIP) --python $(COMPILED)/bin/python $(INSTALL) dist/quorate-*.tar.gz
	mv $@.begun $@

# Measures all TABLES or some, and writes docs/benchmarks.md.
bench: $(COMPILED)/.installed
	$(BIN)/python $(PIP) --python $(COMPILED)/bin/python $(INSTALL) --group bench
	$(COMPILED)/bin/python -m benchmarks $(TABLES)

# Whether a row of the benchmarks is worse than at the commit SINCE, which is built for this.
EARLIER = build/$(shell git rev-parse --quiet --verify --short '$(SINCE)')
regression:
	@git rev-parse --quiet --verify '$(SINCE)^{commit}' || { echo "name a commit: SINCE=..."; exit 2; }
	$(MAKE) $(COMPILED)/.installed
	mkdir -p $(EARLIER)
	git archive $(SINCE) | tar --extract --directory $(EARLIER)
	$(MAKE) --directory $(EARLIER) $(COMPILED)/.installed
	for tree in . $(EARLIER); do \
	$(BIN)/python $(PIP) --python $$tree/$(COMPILED)/bin/python $(INSTALL) --group bench \
	|| exit; done
	$(COMPILED)/bin/python -m benchmarks.regression $(EARLIER) $(if $(TABLES),--tables $(TABLES))

# Takes the newest release of everything, for the tests to judge.
constraints: clean
	echo > tools/constraints.txt
	$(MAKE) $(VENV)/.tested
	$(BIN)/python $(PIP) $(INSTALL) --group bench --group systems
	$(BIN)/python $(PIP) freeze --exclude-editable --exclude pip > tools/constraints.txt

clean:
	rm -rf $(VENV) .quorate .coverage dist build
