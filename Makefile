# Everything a checkout needs. `make help` lists the targets.
# The stamps live inside .venv, so deleting .venv is always a clean start and the tree stays clean.

# The release in .python-version if it is installed, and otherwise the system's.
PYTHON ?= $(shell command -v "python$$(cat .python-version 2>/dev/null || echo 3)" || echo python3)
ARGS ?=
# Options of pytest that, unlike ARGS, choose no tests: make test OPTIONS=--costs=20.
OPTIONS :=
# With gate or long, `make test` runs the other tests of that set instead of the quick ones.
SUITE := quick
REPOSITORY ?= dist/repository
# Most tests wait for subprocesses, so run more workers than there are CPUs.
JOBS ?= $(shell echo $$(($$(nproc) * 2)))

VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip --disable-pip-version-check --no-input
NATIVE := $(wildcard native/*.py native/include/* native/src/*/* native/launcher/* native/loads/* native/loopback_guard/*)
WEB := novacron/api/web
C_FILES = $(shell find native bench guest tests -name '*.[ch]' ! -name _nc.c ! -path '*/build/*')
PY_DIRS := novacron native tests bench guest tools setup.py

# A developer's user-wide pip settings can break a virtual environment.
unexport PIP_USER PIP_TARGET PIP_PREFIX PYTHONHOME PYTHONPATH VIRTUAL_ENV
export PIP_DISABLE_PIP_VERSION_CHECK := 1

MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
# Install system packages before the targets that need them.
.NOTPARALLEL:
.PHONY: help run demo install develop run-packages packages test test-long test-release test-qemu10 lab test-lab test-nfs test-san test-host test-matrix simulate bench lint lint-provider provider format native-test fuzz docs docs-provider manual lock version release wheel wheel-client deb deb-client deb-opentofu deb-test-guest deb-file-reader repository clean

help: ## Show this list.
	@echo 'Usage: make TARGET [ARGS="…"] [PYTHON=python3.14]'
	@sed -n 's/^\([a-z0-9-]*\):.*## /  make \1|/p' Makefile | while IFS='|' read -r target text; do \
	  printf '%-20s %s\n' "$$target" "$$text"; done

# `exec`: the node is make's own child, so a signal that reaches make reaches the node, make waits
# for its orderly stop, and a node that stopped cleanly makes `make run` succeed.
run: run-packages install $(VENV)/.stamp-bytecode ## Boot a node and serve until Ctrl-C. ARGS are passed on: make run ARGS="--help".
	@exec $(BIN)/python -m novacron.boot $(ARGS)

demo: run-packages install ## Demonstrate a first VM: node, guest, commands. ARGS="--once" exits when done.
	@exec $(BIN)/python -m guest.demo $(ARGS)

install: $(VENV)/.stamp-package ## Create .venv, install the locked dependencies, build the C extension.

develop: $(VENV)/.stamp-develop $(VENV)/.stamp-package ## Like install, plus the test and lint tools.

run-packages: ## Install the Debian packages that build and run a node (as root, or through sudo).
	@tests/install-packages --run

packages: ## Like run-packages, plus the packages that the tests use.
	@tests/install-packages

# Precompile bytecode, or every worker and test subprocess would compile the tests again.
define pytest
@$(BIN)/python -m guest || echo 'Tests that boot a guest cannot run.' >&2
@$(BIN)/python -m guest.file_reader || echo 'Tests that read files from backups cannot run.' >&2
@$(BIN)/python -m tests.npm || echo 'Tests that use JavaScript tools cannot run.' >&2
@PYTHONDONTWRITEBYTECODE= exec $(2) $(BIN)/python -m pytest -q -rsfE -n $(JOBS) $(1) $(OPTIONS) $(ARGS)
endef
# Each file runs on one worker, so that its shared fixtures are set up once.
BY_FILE := --dist loadfile --no-loadscope-reorder --slow-first
# ARGS often names a single file.
SPREAD = $(if $(ARGS),--dist worksteal,$(BY_FILE))

# tests/suites.toml says which tests are quick.
test: packages develop $(VENV)/.stamp-bytecode ## Run the quick tests and a main path of each feature, or all that ARGS names: make test ARGS="tests/boot -k rollback".
	$(call pytest,--suite $(SUITE) $(SPREAD))

test-long: ## Run the tests that .ci/run has no time for, QEMU 10, and a few steps of each model (as root).
	@PYTHON='$(PYTHON)' exec '$(PYTHON)' -m tests.suites.long

test-release: ## Run the lab kernels, models, trials, host matrix, soak and benches (as root). ARGS="lab soak" names parts; ARGS=--list shows what has not passed.
	@PYTHON='$(PYTHON)' exec '$(PYTHON)' -m tests.suites.release $(ARGS)

test-qemu10: packages develop $(VENV)/.stamp-bytecode ## Run the main paths of disks and migration on Debian 13's QEMU 10, or all that ARGS names.
	$(call pytest,--suite qemu10 -p tests.qemu_version --dist worksteal,$(BIN)/python -m guest.qemu10)

lab: packages develop ## Prepare the guest kernel of the tests (Debian; as root where packages are missing).
	@tests/lab/prepare

# Only for the tests that need them, because the packages start servers on this machine.
install_nfs := tests/install-packages --only exportfs:nfs-kernel-server mkfs.ext4:e2fsprogs
install_san := tests/lab/san/install-packages

test-lab: lab ## Boot the guest kernel and run tests/lab/guest in it. ARGS: make test-lab ARGS="-k rxe".
	@$(if $(findstring nfs_,$(ARGS)),$(install_nfs))
	@$(if $(findstring san_,$(ARGS)),$(install_san))
	@exec $(BIN)/python -m tests.lab.machine $(ARGS)

test-nfs: lab ## Test fail-over on NFS with whole nodes on three guest kernels (as root). ARGS="-k power" selects steps.
	@$(install_nfs) systemctl:systemd
	@exec $(BIN)/python -m pytest -v -s -x --durations=0 tests/lab/nfs/story.py $(ARGS)

test-san: lab ## Test an LVM pool on three guest kernels with iSCSI and multipath (as root).
	@$(install_san)
	@exec $(BIN)/python -m pytest -v -s -x --durations=0 tests/lab/san/story.py $(ARGS)

# Each file boots its own hosts, and its tests build on each other.
define pytest_on_hosts
@tests/install-packages --only mmdebstrap:mmdebstrap systemd-nspawn:systemd-container
@$(BIN)/python -m guest
@$(BIN)/python -m tests.npm || echo 'Tests that use JavaScript tools cannot run.' >&2
@exec $(BIN)/python -m pytest -q -rsfE -n 3 --dist loadfile $(1) $(OPTIONS) $(or $(ARGS),tests/host)
endef

test-host: packages develop ## Install the package on hosts with real systemd, and follow the manual (as root).
	$(call pytest_on_hosts,--ignore tests/host/matrix)

test-matrix: export HOST_SUITE ?= trixie
test-matrix: packages develop ## Like test-host on Debian 13, with a Debian guest, upgrades and KVM (as root).
	$(pytest_on_hosts)

simulate: develop ## Let faults strike a simulated cluster, on a fresh seed. ARGS="--faults 500".
	@exec $(BIN)/python -m tests.simulation --jobs $$(nproc) $(ARGS)

bench: packages develop ## Run benchmarks. ARGS: make bench ARGS="boot --json" (boot, hde, acp; all: --help).
	@exec $(BIN)/python -m bench $(ARGS)

lint: develop ## Check style, types and layers of Python, and the format of C.
	@$(BIN)/ruff check --quiet .
	@$(BIN)/ruff format --quiet --check .
	@$(BIN)/mypy
	@$(BIN)/lint-imports
	@$(BIN)/clang-format --dry-run -Werror $(C_FILES)

lint-provider: ## Check the OpenTofu provider: gofmt, go vet, staticcheck and its Go tests.
	@$(MAKE) -C integrations/opentofu check

format: develop ## Rewrite Python and C in the project's style.
	@$(BIN)/ruff check --quiet --fix .
	@$(BIN)/ruff format --quiet .
	@$(BIN)/clang-format -i $(C_FILES)

native-test: ## Run the C unit tests: plain, under ASan and UBSan, and under TSan.
	@$(MAKE) -C native/tests test
	@$(MAKE) -C native/tests sanitize
	@$(MAKE) -C native/tests thread

fuzz: ## Fuzz the parsers of the C extension with clang. ARGS: make fuzz ARGS="RUNS=10000000".
	@$(MAKE) -C native/fuzz $(ARGS)

docs: develop ## Regenerate the references and the schema snapshot from the code.
	@$(BIN)/python -m novacron.database.sqlite.snapshot
	@$(BIN)/python -m novacron.config.reference >/dev/null
	@$(BIN)/python -m novacron.cli.reference >/dev/null
	@$(BIN)/python -m novacron.cli.man_page
	@for generator in tools/generate/*.py; do $(BIN)/python "$$generator" || exit 1; done

docs-provider: ## Regenerate the reference of the OpenTofu provider. Unlike docs, it needs Go.
	@PYTHONPATH=. $(PYTHON) integrations/opentofu/reference.py

manual: $(VENV)/.stamp-manual ## Build the manual as searchable pages, which a node then serves at /manual/.
	@$(BIN)/python -m mkdocs build --config-file tools/manual/mkdocs.yml

# The development lock is resolved first and constrains the others: one version of everything.
COMPILE := $(BIN)/uv pip compile --quiet --universal --generate-hashes --python-version 3.11 \
  --no-emit-index-url --no-emit-find-links --no-header
lock: develop ## Resolve the lock files again after pyproject.toml changed; ARGS="--upgrade" upgrades versions.
	@$(COMPILE) $(ARGS) --extra dev --group manual pyproject.toml -o requirements-dev.lock
	@$(COMPILE) --extra build -c requirements-dev.lock --no-annotate pyproject.toml -o requirements.lock
	@$(COMPILE) --group manual -c requirements-dev.lock --no-annotate -o requirements-manual.lock

version: develop ## Begin the work on the next release, when its first change fails the version's test. ARGS=1.2.1-dev names it.
	@exec $(BIN)/python -m tests.compat.version $(ARGS)

release: docs ## Set a release's version everywhere, and record its surface and formats (as root): make release ARGS=1.2.0.
	@exec $(BIN)/python -m tests.compat.record $(ARGS)

wheel: install manual ## Build a wheel, with the manual, into dist/.
	@$(PIP) wheel --quiet --no-deps --wheel-dir dist .

wheel-client: ## Build the command line alone as a pure Python wheel into dist/. Needs no compiler.
	@PYTHON='$(PYTHON)' configs/client/build-wheel

provider: ## Build the OpenTofu provider as a mirror in dist/provider. For fewer platforms: make provider PLATFORMS=host.
	@$(MAKE) -C integrations/opentofu build

deb: ## Build the Debian package for this system's release, and those of the test guest, the file reader and the OpenTofu provider, into dist/.
	@PYTHON=/usr/bin/python3 tests/install-packages --run dh:debhelper /usr/bin/g++:build-essential npm:npm
	@configs/debian/build
	@configs/debian/build-test-guest
	@configs/debian/build-file-reader
	@configs/debian/build-opentofu --optional

deb-client: ## Build only the package novacron-client: the command line, without a node or QEMU.
	@configs/debian/build-client

deb-opentofu: ## Build only the package novacron-opentofu: the provider, where OpenTofu finds it. Needs Go.
	@configs/debian/build-opentofu

deb-test-guest: ## Build only the package novacron-test-guest, which `novacron cluster test` boots.
	@PYTHON=/usr/bin/python3 tests/install-packages --run objcopy:binutils /usr/bin/gcc:gcc
	@configs/debian/build-test-guest

deb-file-reader: ## Build only the package novacron-file-reader, which reads single files from backups.
	@PYTHON=/usr/bin/python3 tests/install-packages --run objcopy:binutils /usr/bin/gcc:gcc
	@configs/debian/build-file-reader

repository: ## Build the packages for Debian 12 and 13 into a signed apt repository: make repository KEY=ops@example.org.
	@tests/install-packages --only gpg:gnupg dpkg-scanpackages:dpkg-dev
	@$(if $(PACKAGES),,PYTHON=/usr/bin/python3 tests/install-packages --run dh:debhelper /usr/bin/g++:build-essential npm:npm mmdebstrap:mmdebstrap)
	@configs/debian/repository '$(KEY)' '$(REPOSITORY)' $(PACKAGES)

clean: ## Remove .venv and everything that was built.
	@rm -rf $(VENV) .guest .lab build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache
	@rm -rf $(WEB)/page/vendor $(WEB)/manual novacron/_native/*.so novacron/vm/novacron-launcher novacron/vm/novacron-loads novacron/vm/*.so native/_nc.c native/*.o native/tests/build native/fuzz/build
	@find novacron native tests bench guest tools -name __pycache__ -type d -prune -exec rm -rf {} +

# A system upgrade can remove the environment's interpreter. In that case, recreate the environment
# and everything that depends on it. It links to the interpreter's real path, because a version
# manager's link lies in a home directory, which the users of a node's services cannot enter.
ifeq ($(shell test -x $(BIN)/python || echo gone),gone)
.PHONY: $(VENV)/.stamp-python
endif
$(VENV)/.stamp-python: $(wildcard .python-version)
	@command -v '$(PYTHON)' >/dev/null || { echo "make: there is no $(PYTHON) here. Install Python 3.11 or newer, or name one: make run PYTHON=/path/to/python" >&2; exit 1; }
	@'$(PYTHON)' -c 'import sys; sys.exit(sys.version_info < (3, 11))' || { echo "make: $(PYTHON) is $$('$(PYTHON)' -V 2>&1), but Python 3.11 or newer is needed. Name another one: make run PYTHON=python3.14" >&2; exit 1; }
	@'$(PYTHON)' -c 'import venv, ensurepip' 2>/dev/null || { echo "make: $(PYTHON) cannot create virtual environments. On Debian and Ubuntu: apt install python3-venv" >&2; exit 1; }
	@echo 'Creating the virtual environment .venv'
	@"$$('$(PYTHON)' -c 'import os, sys; print(os.path.realpath(sys.executable))')" -m venv --clear $(VENV)
	@touch $@

# uv takes a fifth of pip's time, but does not read pip's settings: if it fails, fall back to pip.
locked = $(BIN)/uv pip install --quiet --python $(BIN)/python --compile-bytecode --require-hashes -r $(1) 2>/dev/null \
  || $(PIP) install --quiet --require-hashes -r $(1)

$(VENV)/.stamp-runtime: requirements.lock $(VENV)/.stamp-python
	@echo 'Installing the locked dependencies'
	@sed -n '/^uv==/,/[^\\]$$/p' requirements-dev.lock >$(VENV)/uv.lock
	@$(PIP) install --quiet --require-hashes -r $(VENV)/uv.lock
	@$(call locked,requirements.lock)
	@touch $@

$(VENV)/.stamp-develop: requirements-dev.lock $(VENV)/.stamp-runtime
	@echo 'Installing the locked development tools'
	@$(call locked,requirements-dev.lock)
	@touch $@

$(VENV)/.stamp-manual: requirements-manual.lock $(VENV)/.stamp-runtime
	@$(call locked,requirements-manual.lock)
	@touch $@

# npm may have been installed since the package was built without the web console libraries.
ifeq ($(shell test -d $(WEB) -a ! -d $(WEB)/page/vendor && echo $(if $(filter test,$(MAKECMDGOALS)),yes)),yes)
.PHONY: $(VENV)/.stamp-package
endif
# editable_mode=compat: a plain path entry. The default import hook costs every start milliseconds.
# The locked setuptools builds it, hence no isolated build environment to download.
$(VENV)/.stamp-package: pyproject.toml setup.py $(NATIVE) $(wildcard $(WEB)/*.json) $(VENV)/.stamp-runtime
	@command -v "$${CC:-cc}" >/dev/null || { echo "make: there is no C compiler ($${CC:-cc}). On Debian and Ubuntu: apt install gcc; or name one: make run CC=clang" >&2; exit 1; }
	@$(BIN)/python -c 'import os, sys, sysconfig; sys.exit(not os.path.exists(os.path.join(sysconfig.get_path("include"), "Python.h")))' || { echo "make: the headers of $(PYTHON) (Python.h) are missing. On Debian and Ubuntu: apt install python3-dev" >&2; exit 1; }
	@echo 'Building the C extension and the launcher'
	@$(PIP) install --quiet --no-deps --no-build-isolation --config-settings editable_mode=compat --editable .
	@test -d $(WEB)/page/vendor || echo 'The web page has no consoles: npm is missing, or cannot fetch xterm and noVNC.' >&2
	@touch $@

# A start that must compile its sources takes a third longer, and that would be every start where
# Python is not allowed to write bytecode.
$(VENV)/.stamp-bytecode: $(shell find novacron -name '*.py' 2>/dev/null) $(VENV)/.stamp-package
	@$(BIN)/python -m compileall -q -j 0 novacron
	@touch $@
