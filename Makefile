# Two commands do everything: `make dev` (a live cluster) and `make test`.
# CONTRIBUTING.md explains `make check`, `make proof` and `make explore`.

# Some libraries of the tests have no build for a later Python than that of .python-version.
PYTHON ?= $(or $(shell command -v python$$(cat .python-version)),python3)
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed

MINUTES ?= 10
OLDEST := 3.14
NEWEST := 3.15

PIP := -m pip --disable-pip-version-check
INSTALL := install --quiet --constraint tools/constraints.txt

# Tests start hundreds of nodes. Where this is set, each of them compiles every module anew.
export PYTHONDONTWRITEBYTECODE :=

# The order of sets is the same in each run of the tests. `make explore` draws another one.
test slow test-root coverage like-macos: export PYTHONHASHSEED := $(or $(QUORATE_TEST_SEED),0)

.PHONY: dev setup test check proof explore lint types rules names docs rest-of-check slow test-root
.PHONY: types-macos types-windows like-macos other-systems
.PHONY: coverage peers suites systems proof-root soak bench regression constraints clean

dev: $(STAMP)
	$(BIN)/quorate dev $(OPTIONS)

# A stock Debian has no ensurepip, and other Pythons have no pip. Either will do.
$(VENV)/bin/pip3:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' \
	|| { echo "Quorate needs Python $(OLDEST) or later. Name one: make PYTHON=python3.14"; exit 2; }
	$(PYTHON) -m venv --without-pip $(VENV)
	@$(PYTHON) $(PIP) --python $(BIN)/python --version >/dev/null 2>&1 \
	&& $(PYTHON) $(PIP) --python $(BIN)/python $(INSTALL) pip \
	|| $(BIN)/python -m ensurepip >/dev/null \
	|| { echo "$(PYTHON) could not install pip. On Debian: apt install python3-venv"; exit 2; }

$(STAMP): pyproject.toml tools/constraints.txt | $(VENV)/bin/pip3
	$(BIN)/python $(PIP) $(INSTALL) --editable . 'pip>=25.1'
	touch $@

# Python compiles the few modules of these libraries that are used when it needs them.
$(VENV)/.quick: $(STAMP)
	$(BIN)/python $(PIP) $(INSTALL) --no-compile --group quick --group lint
	touch $@

$(VENV)/.tested: $(VENV)/.quick
	$(BIN)/python $(PIP) $(INSTALL) --group dev
	touch $@

setup: $(VENV)/.quick

lint: $(VENV)/.quick
	@$(MAKE) --no-print-directory -j 2 types rules

types:
	$(BIN)/mypy

types-macos: $(VENV)/.quick
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/macos

# All source as Windows sees it, without what is refused there: nodes, the mount, the sort, and
# commands that run under a lock.
NOT_ON_WINDOWS := cli/cluster/dev cli/cluster/node_signals cli/cluster/systemd cli/ownership \
	local_cluster doctor/disk gateways/etcd/server node/start_errors runtime/real/lmdb_table \
	drivers/mount/ platforms/fuse sorting/files/ sorting/workers/ cli/coordinate/run_command \
	platforms/supervisor
types-windows: $(VENV)/.quick
	$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/windows --follow-imports silent \
	$(NOT_ON_WINDOWS:%=--exclude ^src/quorate/%) src

# Whether a second type checker knows the types of all public names.
names: $(VENV)/.tested
	$(BIN)/python tools/public_types.py

rules:
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/lint-imports --no-logo
	$(BIN)/python tools/import_rules.py
	$(BIN)/python -m tools.platform_rules
	$(BIN)/python tools/blocking_classes.py --check
	$(BIN)/python tools/command_reference.py --check
	$(BIN)/python tools/kafka_messages.py --check
	$(BIN)/python tools/engine_table.py --check

# The documentation site, in build/site. Any warning fails it.
docs: $(VENV)/.tested
	$(BIN)/python tools/docs_site.py

# More processes than cores: many tests wait for nodes. A file stays in one process, so that its
# servers start once.
PROCESSES = 3
slow test-root: PROCESSES = 4
IN_PARALLEL = --quiet --numprocesses $(PROCESSES) --dist loadfile

test: lint
	$(BIN)/pytest $(IN_PARALLEL)

check: test
	@$(MAKE) --no-print-directory rest-of-check

rest-of-check: docs other-systems
	@$(MAKE) --no-print-directory slow
	@if [ "$$(id -u)" = 0 ]; then $(MAKE) --no-print-directory test-root; \
	else echo "The tests that need root are left: sudo make test-root"; fi

# One run serves for macOS and for the newest Python, and a short one adds the tests of Linux.
other-systems: $(VENV)/.quick
	@$(MAKE) --no-print-directory -j 2 types-macos types-windows .venv-python$(NEWEST)/.installed
	@$(MAKE) --no-print-directory like-macos
	.venv-python$(NEWEST)/bin/pytest --quiet -k linux
	@$(BIN)/python --version | grep -qF ' $(OLDEST).' || $(MAKE) --no-print-directory python$(OLDEST)

# The quick tests without the calls of Linux. As on a Mac, few files may be open, and the
# directory for temporary files is behind a link.
AS_ON_MACOS = PYTHONPATH="$(CURDIR)/tests/platforms/macos" .venv-python$(NEWEST)/bin/python
like-macos: .venv-python$(NEWEST)/.installed
	@# Python only warns if the imitation fails to load.
	$(AS_ON_MACOS) -c 'import os; assert not os.path.exists("/proc/self")'
	root=$$(mktemp -d) && trap 'rm -rf "$$root"' EXIT && mkdir "$$root/private" \
	&& ln -s private "$$root/var" && ulimit -Sn 256 && TMPDIR="$$root/var" \
	$(AS_ON_MACOS) -m pytest $(IN_PARALLEL)

slow: $(VENV)/.tested
	$(BIN)/pytest $(IN_PARALLEL) --durations=10 -m "(slow or peer) and not root and not soak and not heavy"

# Tests that make network namespaces, small disks or FUSE mounts. Their nodes drop root.
test-root: $(VENV)/.tested
	@[ "$$(id -u)" = 0 ] || { echo "only root can run these tests"; exit 2; }
	$(BIN)/pytest $(IN_PARALLEL) --durations=10 -m "root and not soak and not heavy"

# Every line and branch of the protocol, by its own tests and the scenarios.
coverage: $(VENV)/.tested
	$(BIN)/coverage run -m pytest -q -m "not soak" --hypothesis-profile=long tests/protocol tests/scenarios
	$(BIN)/coverage report

# Servers of other projects, for the benchmark and the tests against real peers.
peers: suites
	sh tools/peers.sh

# The tests of these packages, which are only in their source archives. This needs no root.
suites: $(VENV)/django $(VENV)/universal_pathlib $(VENV)/kazoo $(VENV)/node_modules $(VENV)/windows
$(VENV)/django $(VENV)/universal_pathlib $(VENV)/kazoo: $(VENV)/.tested
	$(BIN)/python $(PIP) download --quiet --constraint tools/constraints.txt --no-deps \
	--no-binary $(@F) --dest $@ $(@F)
	tar --extract --gzip --strip-components 1 --directory $@ --file $@/$(@F)-*.tar.gz

# libSQL's client for JavaScript, an ORM on it, and a client of Kafka.
$(VENV)/node_modules: $(VENV)/.tested
	npm install --silent --ignore-scripts --prefix $(VENV) @libsql/client@0.18.0 drizzle-orm@0.45.4 \
	kafkajs@2.2.4
	touch $@

# The wheels for Windows' Python, which runs under Wine.
$(VENV)/windows: $(VENV)/.tested tools/windows_wheels.py
	$(BIN)/python tools/windows_wheels.py $@

# Dask, Ray and Spark, under the contract of sorting engines; Spark and its ZooKeeper 3.9 beside
# our gateway. Spark needs a Java runtime.
systems: $(VENV)/.tested
	$(BIN)/python $(PIP) $(INSTALL) --group systems
	$(BIN)/pytest -m heavy --durations=10

# All tests, in units. It goes on where it stopped; UNITS selects some by the start of their names.
proof proof-root: $(VENV)/.tested
	$(BIN)/python -m tools.proof $(UNITS)

explore: $(VENV)/.tested
	$(BIN)/python $(PIP) $(INSTALL) --group fuzz
	$(BIN)/python -m tools.explore --minutes $(MINUTES) $(UNITS)

# Makes the environment of a stamp anew. Without INTERPRETER, it takes the Python of version $(1)
# from tools/peers.sh, or else from the PATH.
define new_environment
$(or $(INTERPRETER),$(wildcard /usr/local/lib/pythons/$(1)/bin/python$(1)),python$(1)) -m venv --clear $(@D)
$(@D)/bin/python $(PIP) install --quiet 'pip>=25.1'
endef

.PRECIOUS: .venv-python%/.installed
.venv-python%/.installed: pyproject.toml tools/constraints.txt
	$(call new_environment,$*)
	$(@D)/bin/python $(PIP) $(INSTALL) --no-compile --editable . --group quick
	touch $@

# The tests of `make test` on another version of Python, in an environment of its own.
python%: export PYTHONHASHSEED := $(or $(QUORATE_TEST_SEED),0)
python%: .venv-python%/.installed
	.venv-$@/bin/pytest $(IN_PARALLEL)

.venv-lowest/.installed: pyproject.toml tools/constraints.txt tools/lowest.py
	$(call new_environment,$(OLDEST))
	$(@D)/bin/python tools/lowest.py > $(@D)/constraints.txt
	$(@D)/bin/python $(PIP) install --quiet --constraint $(@D)/constraints.txt --no-compile \
	--editable '.[all]' --group quick --group lowest
	touch $@

# The tests of `make test`, and some of each extra, on the lowest versions that we declare.
.PHONY: lowest
lowest: export PYTHONHASHSEED := $(or $(QUORATE_TEST_SEED),0)
lowest: .venv-lowest/.installed
	.venv-lowest/bin/pytest $(IN_PARALLEL)
	.venv-lowest/bin/pytest $(IN_PARALLEL) -m "not root and not heavy" @tests/extras.txt

# Real nodes under real faults, judged by the simulator's checkers.
soak: $(VENV)/.tested
	$(BIN)/python -m tests.system.soak --minutes $(MINUTES)

# What a release is: the modules that cost most are machine code. The stamp has the time at which
# the build began, so that a file that is changed meanwhile causes another build.
COMPILED := .venv-compiled
$(COMPILED)/.installed: $(VENV)/.tested pyproject.toml $(shell find src -type f ! -name '*.pyc')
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
	$(BIN)/python $(PIP) $(INSTALL) --group bench --group systems --group fuzz
	$(BIN)/python $(PIP) freeze --exclude-editable --exclude pip > tools/constraints.txt

clean:
	rm -rf $(VENV) .quorate .coverage dist build
