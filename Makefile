# `make help` lists the targets. Those that need other software install it with apt; see examples/packages.

.PHONY: help try quick-test build dist debug install uninstall library install-library packages small small-check static demo failover-demo chaos failover-proof site-proof operator-proof deploy-proof import-proof engine-proof sites check test lint lint-rust lint-ractor embed-check needs release-check bench bench-parts soak units units-newer units-packages units-proof clean portable wheel pip-source-check aarch64-check packages-check

help:
	@echo "Start here"
	@echo "  make try             run three services, kill one, and explain the restarts (compiles for some minutes)"
	@echo "  make build           build target/release/woodward"
	@echo "  make install         install the program, units, manual pages and completions (PREFIX=/usr/local, DESTDIR=)"
	@echo "  make uninstall       remove them"
	@echo "  make packages        build the packages, the wheel and the image in target/packages (FORMATS=\"tar deb rpm\", ARCH=; needs micromamba)"
	@echo "  make demo            run 14 real services, kill three, and explain each restart (installs Debian packages)"
	@echo "  make quick-test      the quick tests, with the build of make try; needs no root and installs nothing"
	@echo "  make check           also rustfmt, clippy, the unit tests and more black-box tests; needs Python 3"
	@echo "  make test            the test suite; needs root and installs about 1 GB of packages"
	@echo "  make clean           remove everything that was built"
	@echo "Other builds"
	@echo "  make dist            build target/dist/woodward as the packages do: smaller and faster, but it takes longer"
	@echo "  make debug           build target/debug/woodward, which compiles much faster"
	@echo "  make library         build libwoodward for C and C++; make install-library installs it"
	@echo "  make portable        build a program that runs on glibc 2.28 (ARCH=aarch64 cross-compiles; needs micromamba)"
	@echo "  make wheel           package it with the Python client, for pip (ARCH=)"
	@echo "  make image           package the static init as a container image, for docker load and podman load (ARCH=)"
	@echo "  make small           build the static init for containers, target/small/woodward (ARCH=aarch64: target/small/aarch64/woodward)"
	@echo "  make static          build the whole program statically, target/static/woodward"
	@echo "  make book            build the manual as a website with search, in target/book (needs mdbook)"
	@echo "More demos (they install Debian packages)"
	@echo "  make chaos           inject faults into the services of make demo (SEED=1 FOR=10m)"
	@echo "  make failover-demo   fail a tree over between three hosts with etcd, then run a whole site (root)"
	@echo "More tests"
	@echo "  make one TEST=NAME   rebuild after an edit, and run the black-box tests whose names contain NAME"
	@echo "  make release-check   the packages, whole sites and long repetitions, with the release build (root, micromamba)"
	@echo "                       (PHASES=\"erlang black-box\" runs only these phases of it, or of make test)"
	@echo "  make lint            all linters"
	@echo "  make embed-check     the tests of the Rust library, without default features"
	@echo "  make small-check     the tests of the init, of consoles and of exec, with the small build (root)"
	@echo "  make needs           install the software that the tests use"
	@echo "  make units           regenerate units/generated from the trees in supervisors"
	@echo "Long runs"
	@echo "  make operator-proof  random commands and crashes on random trees (SEED=1 COUNT=2000)"
	@echo "  make deploy-proof    two random operators deploy at once, under crashes and upgrades (SEED=1 SEQUENCES=500)"
	@echo "  make witness         judge random commands on trees that combine features (SEED=1 COUNT=300)"
	@echo "  make import-proof    compare imported random files with supervisord and honcho (SEED=1 FILES=100; root)"
	@echo "  make fuzz            fuzz the parsers (FOR=10m of CPU time each, ONLY=calendar; needs cargo-fuzz)"
	@echo "  make engine-proof    simulate random faults in clusters, in virtual time (SEED=1 COUNT=2000)"
	@echo "  make failover-proof  random faults on three hosts, checked for split brain (SEED=1 FOR=1h; root)"
	@echo "  make site-proof      fixed and random faults, rollouts and upgrades on a site (SEED=1 ROUNDS=20 FROM=older program; root)"
	@echo "  make sites           the example sites at full size, with measurements (root, 50 minutes)"
	@echo "  make units-proof     compare random trees under woodward and as units (SEED=1 TREES=1000; root)"
	@echo "  make units-packages  import and compare the services of 50 Debian packages (root, network)"
	@echo "  make units-newer     verify the generated units with a newer systemd (root, network)"
	@echo "  make packages-check  make packages, then install and run them (root)"
	@echo "  make aarch64-check   cross-build the packages and the small init, and run them in emulated aarch64 machines (root)"
	@echo "  make pip-source-check  let pip compile and install woodward from a git URL"
	@echo "  make soak            an hour of crashes, applies and clients; fails if the use of a resource grows (SEED=1 FOR=1h; root)"
	@echo "  make bench           the benchmarks (root, 45 minutes, an idle machine)"
	@echo "  make bench-parts     micro-benchmarks of decisions, starts, log lines and rendering"

build:
	cargo build --release

.PHONY: book
book:
	cd docs && mdbook build

# Long runs and demos use the release build, and measurements use the build that ships.
RELEASE = $(BUILT)/release/woodward
DIST = $(BUILT)/dist/woodward
dist:
	cargo build --profile dist

debug:
	cargo build

# A first look needs no TLS, mail, terminal UI or web console, and nothing that serves only later edits.
# `make quick-test` uses the same build. Naming one small test here makes Cargo choose the same features of the dependencies.
FIRST_BUILD = --profile dev --no-default-features --features program,full --config profile.dev.incremental=false
.PHONY: first-look
first-look:
	cargo build $(FIRST_BUILD) --bin woodward --test oracle
DEBUG = WOODWARD=$(BUILT)/debug/woodward

try: first-look
	@examples/first-tree/run $(BUILT)/debug/woodward

# `make build && sudo make install` compiles nothing as root. systemd reads units and catalogs below both /usr and /usr/local.
PREFIX ?= /usr/local
UNITS = woodward.service woodward@.service woodward-web.service
USER_UNITS = woodward.service woodward@.service
# Pacemaker searches this directory for resource agents.
OCF = /usr/lib/ocf/resource.d/woodward
PROGRAM ?= target/release/woodward
# The program writes its own manual pages and completions. A program for another architecture needs an EMULATOR for that.
RUN_PROGRAM = $(strip $(EMULATOR) $(PROGRAM))
# The program is replaced by a rename, so a full disk leaves the installed program intact.
INSTALLED = $(DESTDIR)$(PREFIX)/bin/woodward
SHARE = $(DESTDIR)$(PREFIX)/share
# Debian's zsh reads site-functions below /usr/local, but vendor-completions below /usr.
ZSH_FUNCTIONS ?= site-functions
BASH_SCRIPT = $(SHARE)/bash-completion/completions/woodward
ZSH_SCRIPT = $(SHARE)/zsh/$(ZSH_FUNCTIONS)/_woodward
FISH_SCRIPT = $(SHARE)/fish/vendor_completions.d/woodward.fish
install:
	test -x $(PROGRAM) || $(MAKE) build
	install -D $(PROGRAM) $(INSTALLED).new || { rm -f $(INSTALLED).new; exit 1; }
	mv -f $(INSTALLED).new $(INSTALLED)
	install -d $(DESTDIR)$(PREFIX)/lib/systemd/system $(DESTDIR)$(PREFIX)/lib/systemd/user $(DESTDIR)$(PREFIX)/lib/systemd/catalog
	for unit in $(UNITS); do \
		sed 's|/usr/bin/woodward|$(PREFIX)/bin/woodward|' units/$$unit >$(DESTDIR)$(PREFIX)/lib/systemd/system/$$unit || exit 1; done
	for unit in $(USER_UNITS); do \
		sed 's|/usr/bin/woodward|$(PREFIX)/bin/woodward|' units/user/$$unit >$(DESTDIR)$(PREFIX)/lib/systemd/user/$$unit || exit 1; done
	install -m 644 units/woodward.catalog $(DESTDIR)$(PREFIX)/lib/systemd/catalog/
	install -D -m 644 -t $(SHARE)/woodward/supervisors supervisors/acs-real.toml supervisors/schema.json
	install -D -m 644 -t $(SHARE)/woodward/supervisors/acs-scripts supervisors/acs-scripts/*.*
	install -m 755 -t $(SHARE)/woodward/supervisors/acs-scripts supervisors/acs-scripts/acs-*
	install -d $(DESTDIR)$(OCF)
	sed 's|/usr/bin/woodward|$(PREFIX)/bin/woodward|' units/ocf/tree >$(DESTDIR)$(OCF)/tree
	chmod 755 $(DESTDIR)$(OCF)/tree
	set -e; made=$$(mktemp -d); trap 'rm -rf "$$made"' EXIT; \
	$(RUN_PROGRAM) manual "$$made"; \
	for shell in bash zsh fish; do $(RUN_PROGRAM) completions $$shell >"$$made/$$shell"; done; \
	install -D -m 644 -t $(SHARE)/man/man1 "$$made"/*.1; \
	install -D -m 644 -t $(SHARE)/man/man5 "$$made"/*.5; \
	install -D -m 644 "$$made/bash" $(BASH_SCRIPT); \
	install -D -m 644 "$$made/zsh" $(ZSH_SCRIPT); \
	install -D -m 644 "$$made/fish" $(FISH_SCRIPT)

# libwoodward embeds a tree in a C or C++ program. `install-library` also installs its headers and its pkg-config file.
library:
	cargo build --release --package woodward-c

install-library:
	test -e target/release/woodward-keeper || $(MAKE) library
	PREFIX=$(PREFIX) DESTDIR=$(DESTDIR) $(if $(LIBDIR),LIBDIR=$(LIBDIR)) src/capi/install target/release

uninstall:
	rm -f $(DESTDIR)$(PREFIX)/include/woodward.h $(DESTDIR)$(PREFIX)/include/woodward.hpp \
		$(DESTDIR)$(or $(LIBDIR),$(PREFIX)/lib)/libwoodward.* $(DESTDIR)$(or $(LIBDIR),$(PREFIX)/lib)/pkgconfig/woodward.pc
	rm -rf $(DESTDIR)$(or $(LIBDIR),$(PREFIX)/lib)/cmake/woodward
	rm -f $(DESTDIR)$(or $(LIBDIR),$(PREFIX)/lib)/woodward/woodward-keeper
	rm -f $(DESTDIR)$(PREFIX)/bin/woodward $(DESTDIR)$(PREFIX)/lib/systemd/catalog/woodward.catalog \
		$(UNITS:%=$(DESTDIR)$(PREFIX)/lib/systemd/system/%) $(USER_UNITS:%=$(DESTDIR)$(PREFIX)/lib/systemd/user/%) $(DESTDIR)$(OCF)/tree
	rm -f $(addprefix $(SHARE)/woodward/,supervisors/acs-real.toml supervisors/schema.json $(wildcard supervisors/acs-scripts/*))
	rm -f $(BASH_SCRIPT) $(ZSH_SCRIPT) $(FISH_SCRIPT) $(SHARE)/man/man1/woodward.1 $(SHARE)/man/man1/woodward-*.1 \
		$(SHARE)/man/man5/woodward.toml.5 $(SHARE)/man/man5/woodward-tree.5

# The program that is packaged and tested. It is linked dynamically, so that it finds users through NSS (LDAP, SSSD).
PROFILE = dist
HOST_ARCH = $(firstword $(subst -, ,$(HOST)))
ARCH = $(HOST_ARCH)
CROSS = $(filter-out $(HOST_ARCH),$(ARCH))
BUILT = $(abspath $(or $(CARGO_TARGET_DIR),target))
PORTABLE = $(BUILT)/$(ARCH)-unknown-linux-gnu/$(patsubst dev,debug,$(PROFILE))
portable:
	units/package/portable $(ARCH) --profile $(PROFILE) --bin woodward

PACKAGES = $(BUILT)/packages
NOTICES = $(PACKAGES)/THIRD-PARTY-NOTICES
.PHONY: notices image
notices:
	mkdir -p $(PACKAGES)
	units/package/notices $(ARCH)-unknown-linux-gnu >$(NOTICES)

image: small notices
	NOTICES=$(NOTICES) units/package/image $(SMALL_DIRECTORY)/woodward $(PACKAGES)

wheel: portable notices
	WOODWARD_WHEEL_PROGRAM=$(PORTABLE)/woodward WOODWARD_WHEEL_NOTICES=$(NOTICES) \
		python3 -m pip wheel --quiet --no-deps --wheel-dir $(PACKAGES) .

FORMATS = tar deb rpm
packages: image wheel
	$(if $(filter rpm,$(FORMATS)),command -v rpmbuild >/dev/null || examples/packages rpm)
	$(if $(CROSS),command -v qemu-$(ARCH) >/dev/null || examples/packages qemu-user)
	units/package/portable $(ARCH) --profile $(PROFILE) --package woodward-c
	set -e; export NOTICES=$(NOTICES); for format in $(FORMATS); do \
		units/package/build $$format $(PORTABLE)/woodward $(PACKAGES); \
		units/package/library $$format $(PORTABLE) $(PACKAGES); done

# Installs the packages and runs the installed program, also on glibc 2.28.
packages-check: needs packages
	tests/install/glibc $(PORTABLE)/woodward
	tests/install/pip $(PORTABLE)/woodward
	tests/install/library $(PORTABLE) --static

pip-source-check:
	tests/clients/install
	tests/install/pip --compile

aarch64-check:
	$(MAKE) packages ARCH=aarch64
	tests/install/aarch64 $(PACKAGES) $(BUILT)/small/aarch64/woodward

# The small build is a static, position-independent init for containers; see src/commands/cli/small.rs. The linker packs its relocations.
# On x86_64 the linker is lld, which also merges identical functions.
HOST := $(shell rustc -vV | sed -n 's/^host: //p')
comma := ,
SMALL := -C target-feature=+crt-static -C link-arg=-Wl,-z,pack-relative-relocs \
	$(if $(findstring x86_64,$(HOST)),-C link-arg=-Wl$(comma)--icf=all)

# The init supervises few services, so size matters more than the speed of a restart.
SMALL_PROFILE = dist
SMALL_LEVEL = $(if $(filter dist,$(SMALL_PROFILE)),-C opt-level=z)
SMALL_ARGUMENTS = --no-default-features --features program --profile $(SMALL_PROFILE) --bin woodward --target-dir $(BUILT)/small/build
SMALL_TARGET = $(if $(CROSS),$(ARCH)-unknown-linux-gnu,$(HOST))
SMALL_DIRECTORY = $(BUILT)/small$(CROSS:%=/%)
small:
ifeq ($(CROSS),)
	RUSTFLAGS="$(SMALL) $(SMALL_LEVEL)" cargo build $(SMALL_ARGUMENTS) --target $(HOST)
else
# The cross toolchain has glibc 2.28, which cannot read packed relocations.
	RUSTFLAGS="-C target-feature=+crt-static $(SMALL_LEVEL)" units/package/portable $(ARCH) $(SMALL_ARGUMENTS)
endif
	mkdir -p $(SMALL_DIRECTORY) && cp $(BUILT)/small/build/$(SMALL_TARGET)/$(patsubst dev,debug,$(SMALL_PROFILE))/woodward $(SMALL_DIRECTORY)/woodward
	ls -l $(SMALL_DIRECTORY)/woodward

# The whole program, for hosts with a different or older C library. musl reads users and groups only from /etc/passwd and /etc/group.
MUSL = $(subst -gnu,-musl,$(HOST))
static:
	examples/packages musl-tools
	rustup target add $(MUSL)
	CC_$(subst -,_,$(MUSL))=musl-gcc cargo build --profile dist --target $(MUSL)
	mkdir -p target/static && cp target/$(MUSL)/dist/woodward target/static/woodward

# Runs the tests of the init, of consoles and of exec with the small build, and tests the image of examples/container.
small-check: small
	PROGRAM_UNDER_TEST=$(BUILT)/small/woodward \
		cargo test --package woodward --test main -- init:: supervision::console:: supervision::exec:: --skip=cli:: --test-threads=$(TEST_THREADS)

demo:
	examples/mini-acs/install
	$(MAKE) first-look
	$(DEBUG) examples/mini-acs/demo

failover-demo: build
	examples/site/install
	WOODWARD=$(RELEASE) examples/failover/demo
	examples/site/run $(RELEASE) --short

# All scenarios of examples/site. FROM names the program that the rolling upgrade starts with.
site-proof: build
	examples/site/install
	examples/site/run $(RELEASE) --seed $(SEED) $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(FROM),--from $(FROM))

# Injects seeded random faults into three hosts, while an independent witness checks for split brain. ONLY selects faults from
# tests/cluster/fault.rs. A second set of hosts runs in failsafe mode at the same time.
failover-proof: FOR ?= 1h
failover-proof:
	tests/beds/cluster/install
	FAILOVER_SEED=$(SEED) FAILOVER_FOR=$(FOR) FAILSAFE_FOR=$(FOR) $(if $(ONLY),FAILOVER_ONLY=$(ONLY)) \
		cargo test --package woodward --test main -- cluster::proof::random cluster::failsafe::long::random --nocapture

# The sites of examples/README.md at full size. The run prints their recovery times.
sites: dist
	examples/integral/install
	examples/grid/install
	examples/mini-acs/install
	examples/storage/install
	tests/beds/cluster/install
	SITES=1 PROGRAM_UNDER_TEST=$(DIST) cargo test --package woodward --test main -- \
		sites::examples:: fails_over_when_it_dies cluster::alerts cluster::array cluster::grid cluster::observatory cluster::storage \
		--nocapture --test-threads=1

chaos: build
	examples/mini-acs/install
	WOODWARD=$(RELEASE) examples/mini-acs/chaos

LINT_PROFILE = dev
lint-rust:
	cargo fmt --all --check
	cargo clippy --profile $(LINT_PROFILE) --workspace --features all-tests --all-targets -- -D warnings
# `--all-targets` leaves out the test programs that plain `cargo test` does not run.
	cargo clippy --profile $(LINT_PROFILE) --workspace --features all-tests --test '*' -- -D warnings

# The small build has modules of its own, which no other build compiles. Its placeholder for the cluster is `Copy`, unlike the real one.
lint-small:
	cargo clippy --profile $(LINT_PROFILE) --no-default-features --features program --bin woodward -- -D warnings -A clippy::clone_on_copy

# The build of `make try` has a placeholder for TLS, which no other build compiles.
lint-first-look:
	cargo check --profile $(LINT_PROFILE) --no-default-features --features program,full --bin woodward

# Cargo unifies features, so woodward must compile with those of ractor that an embedding program may turn on.
lint-ractor:
	cargo check --quiet --lib --no-default-features --features ractor/cluster,ractor/async-trait

# The library without default features, as the guide recommends. Its tests need `program`, because they send commands to their trees.
embed-check:
	cargo clippy --package woodward --no-default-features --lib -- -D warnings -A clippy::clone_on_copy
	cargo clippy --package woodward --no-default-features --features full --lib -- -D warnings
	cargo test --package woodward --no-default-features --features program --test embed

.PHONY: lint-small lint-first-look lint-api lint-scripts lint-crates
lint: lint-rust lint-small lint-first-look lint-api lint-scripts lint-ractor lint-crates

lint-api:
	tests/api/check --profile $(LINT_PROFILE)

lint-scripts:
	tests/lint/run

# Checks the crates as a registry would receive and document them.
lint-crates:
	RUSTDOCFLAGS="-D warnings" cargo doc --profile $(LINT_PROFILE) --quiet --workspace --no-deps
	cargo package --quiet --workspace --allow-dirty

needs:
	tests/needs

TEST_THREADS ?= 8

quick-test:
	cargo test --quiet $(FIRST_BUILD) --test rules --test oracle --test basic -- --test-threads=$(TEST_THREADS)

# Runs the black-box tests whose names contain TEST. Huge pages save the compiler's allocator many page faults, but
# the servers in the tests would read that setting too.
.PHONY: one
one:
	$(if $(TEST),,$(error cannot choose a test: set TEST, as in make one TEST=supervision::health::))
	MALLOC_CONF=thp:always cargo test --test main --no-run
	cargo test --quiet --test main -- $(TEST)

# The check before a commit. It leaves out tests that need root or other software, and the slowest of the rest.
QUICK_TESTS = cli:: config:: supervision:: recovery:: tidy::
SLOW_TESTS = _as_root supervision::chaos:: supervision::many:: recovery::kills:: recovery::keeper_kills:: upgrade::repeated \
	no_input_panics hundreds_of_containers a_thousand_children cli::verdicts::every_route restart_loop::minutes::
check: lint-rust
	cargo test --quiet --workspace --lib --test rules --test oracle -- --test-threads=$(TEST_THREADS)
	cargo test --quiet --test main -- --test-threads=8 $(QUICK_TESTS) $(SLOW_TESTS:%=--skip %)

COUNT ?= 2000
operator-proof: build
	tests/operator/run $(RELEASE) --seed $(SEED) --count $(COUNT)

.PHONY: witness
witness: COUNT = 300
witness: build
	tests/operator/witness $(RELEASE) --seed $(SEED) --count $(COUNT)

SEQUENCES ?= 500
deploy-proof: build
	tests/operator/deploys $(RELEASE) --seed $(SEED) --count $(SEQUENCES)

FILES ?= 100
import-proof:
	IMPORTS_SEED=$(SEED) IMPORTS_FILES=$(FILES) IMPORTS_SEQUENCES=$(FILES) cargo test --package woodward --test main real::imports:: -- --nocapture

.PHONY: fuzz
fuzz: FOR ?= 10m
fuzz:
	tests/fuzz/run $(FOR) $(ONLY)

engine-proof:
	WOODWARD_SEED=$(SEED) WOODWARD_WORLDS=$(COUNT) cargo test --package woodward-engine --test cluster_sim

test:
	TEST_THREADS=$(TEST_THREADS) tests/run $(PHASES)

release-check:
	TEST_THREADS=$(TEST_THREADS) tests/run --release $(PHASES)

# The diff of units/generated shows the effect of a change to a tree or to the unit generator.
units:
	WOODWARD_UPDATE=1 cargo test --package woodward --test main -- unit_generated:: pacemaker::the_generated

# Compares TREES random trees under woodward and as units, starting at SEED. UNITS_ROOT and UNITS_RELEASE select another systemd.
SEED ?= 1
TREES ?= 1000
units-proof:
	UNITS_SEED=$(SEED) UNITS_TREES=$(TREES) cargo test --package woodward --test main random_trees -- --nocapture

# Compares the services of fifty Debian packages under systemd and as imported trees, and runs `units lint` on their units.
units-packages: build
	tests/unit-packages/run $(RELEASE)

# A newer systemd verifies and runs the units that are generated for release 252 and for its own release.
units-newer:
	cargo build
	tests/beds/systemd/newer target/debug/woodward
	UNITS_ROOT=$(CURDIR)/target/roots/trixie UNITS_RELEASE=257 UNITS_TREES=48 \
		cargo test --package woodward --test main -- units::random_trees units::the_example_trees

soak: FOR ?= 1h
soak: dist
	benches/soak $(DIST) --for $(FOR) --seed $(SEED) --samples target/soak.csv

bench: dist small
	benches/run

# Each micro-benchmark is a separate program, and building it takes longer than running it.
bench-parts:
	cargo bench --profile dist --package woodward-engine
	ulimit -n 20000 && cargo bench --profile dist --package woodward --bench spawn --bench log_capture --bench stage --bench render

clean:
	cargo clean
	$(MAKE) -C examples/mini-acs/cpp clean
