# What a developer runs. `just verify` never writes, `just fix` does.

target := absolute_path(env_var_or_default("CARGO_TARGET_DIR", "target"))
# The benchmarks, the campaign and the soak run the programs in this directory. Set MUSTER_BIN_DIR to use an existing build.
programs := absolute_path(env_var_or_default("MUSTER_BIN_DIR", target / "dist"))

default:
    @just --list

_dist:
    [ -n "${MUSTER_BIN_DIR:-}" ] || SOURCE_DATE_EPOCH=0 cargo build --profile dist -p muster -p musterctl

# The two programs of the test build. After 'cargo test --workspace', this compiles nothing: a selected test enables the same
# features, and 'repository' has a dependency that a build script shares (see .ci/long-forms).
_programs:
    cargo build --profile test --workspace --bins --test repository

# The Rust tools run the programs in their own directory. This copies the programs and TOOLS to target/DIRECTORY.
_stage DIRECTORY +TOOLS:
    mkdir -p "{{target}}/{{DIRECTORY}}"
    cd "{{target}}" && cp --remove-destination "{{programs}}/muster" "{{programs}}/musterctl" {{TOOLS}} {{DIRECTORY}}/
    cd "{{target}}/{{DIRECTORY}}" && strip muster musterctl

# Format, lints and the short forms of the tests.
verify:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --all-features -- -D warnings
    . .ci/env && cargo test --workspace

# Runs the Rust tests that use real time beside eight busy loops; further arguments go to the test executables.
test-busy ROUNDS="1" *ARGS:
    .ci/busy {{ROUNDS}} {{ARGS}}

# Runs the long forms of the tests and the tests of the tools, as a release requires; needs root, '.ci/install vm' and '.ci/install arm64'.
test-long:
    .ci/long-forms all
    just real-postgres
    . .ci/env && MUSTER_REQUIRE_ALL=1 MUSTER_LONG=1 tests/blackbox/run test -m 'not long'
    MUSTER_LONG=1 cargo test --workspace --test balancer --test import --test firing --test schedule
    cargo test --workspace --all-features --lib --bins

# The long forms of the tests with real processes: upgrades, voter changes, pauses, backups, recovery, drills, fencing and databases.
real-long:
    .ci/long-forms real-upgrade real-control real-recovery real-fencing real-postgres real-roles

# Lints and tests that drive the built programs with real clients (tests/blackbox/README.md).
blackbox: _programs
    . .ci/env && tests/blackbox/run

# Tests replicated volumes in emulated guests (docs/internals/vm-tests.md); needs root and '.ci/install vm'.
vm *ARGS: _programs
    . .ci/env && tests/vm/run test {{ARGS}}

# Runs the PostgreSQL tests with other major versions, from conda-forge; needs root and micromamba.
real-postgres VERSIONS="13 18":
    #!/bin/sh
    set -eu
    # The user postgres must be able to read the programs.
    root=$(mktemp -d /var/tmp/muster-postgres.XXXXXX)
    trap 'rm -rf "$root"' EXIT
    chmod 755 "$root"
    for version in {{VERSIONS}}; do
        micromamba create --quiet --yes --prefix "$root/$version" --channel conda-forge "postgresql=$version"
        MUSTER_TEST_POSTGRES_BIN="$root/$version/bin" cargo test --workspace --test real postgres
    done

# Formats, and applies clippy's automatic fixes.
fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --all-features --fix --allow-dirty --allow-staged

# Demonstrates and measures failovers on this machine.
tour: _programs
    "{{target}}/debug/muster" dev --tour

# Advisories, licenses, sources and forbidden crates, as CI judges them: with cargo-deny, which is installed if it is missing.
deny:
    .ci/deny

# Measures the figures of docs/reference/benchmarks.md: a table and JSON.
bench *ARGS: _dist
    @# With both programs selected, the libraries have the same features as in their build, and are not compiled again.
    SOURCE_DATE_EPOCH=0 cargo build --profile dist -p muster -p musterctl -p muster-tools --features muster-tools/tools --bin bench
    just _stage bench dist/bench
    "{{target}}/bench/bench" {{ARGS}}

# What other cluster managers do on this machine when a host crashes or is cut off: rows of docs/reference/benchmarks.md. Needs root.
bench-peers *ARGS:
    tests/peers/bench.py {{ARGS}}

# PostgreSQL failovers beside Patroni; needs root and the prerequisites in tests/peers/README.md.
bench-postgres *ARGS: _dist
    /var/tmp/patroni/bin/python tests/peers/postgres.py "{{programs}}" {{ARGS}}

# Planned changes of a primary behind PgBouncer, beside Patroni and plain PostgreSQL; needs the same, and pgbouncer.
bench-planned *ARGS: _dist
    /var/tmp/patroni/bin/python tests/peers/planned.py "{{programs}}" {{ARGS}}

# Failed agents and network outages beside Patroni and Pacemaker; needs root and the prerequisites in tests/peers/README.md.
bench-survival *ARGS: _dist
    /var/tmp/patroni/bin/python tests/peers/survival.py "{{programs}}" {{ARGS}}

# Faults and operations as the visitors of a Wagtail site see them (docs/internals/bench-site.md); needs root.
bench-site *ARGS:
    {{ if ARGS =~ "--only-released|--help" { "" } else { "just _dist" } }}
    . .ci/env && MUSTER_BIN_DIR="{{programs}}" tests/blackbox/run website {{ARGS}}

# A restore of PostgreSQL beside plain pgBackRest, and the recovery point; needs root and the programs of .ci/install.
bench-restore *ARGS: _dist
    MUSTER_BIN_DIR="{{programs}}" tests/blackbox/run exec python tests/blackbox/bench_restore.py {{ARGS}}

# The load balancer beside HAProxy; needs root, haproxy, nginx and wrk.
bench-balancer *ARGS: _dist
    MUSTER_BIN_DIR="{{programs}}" tests/blackbox/run exec python tests/blackbox/bench_balancer.py {{ARGS}}

# HTTPS routes beside Caddy, Traefik and HAProxy; needs root, these programs, nginx and h2load.
bench-ingress *ARGS: _dist
    MUSTER_BIN_DIR="{{programs}}" tests/blackbox/run exec python tests/blackbox/bench_ingress.py {{ARGS}}

# The outages and commit latencies of docs/how-to/sites.md; needs root, VDE and PostgreSQL 15.
bench-sites *ARGS: _dist
    MUSTER_BIN_DIR="{{programs}}" tests/blackbox/run test bench_sites.py -s {{ARGS}}

# Replicated volumes beside Pacemaker with DRBD, in emulated guests; needs the prerequisites of 'just vm'.
bench-volumes *ARGS: _dist
    MUSTER_BIN_DIR="{{programs}}" PYTHONPATH="$PWD/tests/blackbox" tests/blackbox/run exec python "$PWD/tests/vm/bench.py" {{ARGS}}

# Faults and operations against databases, jobs and their clients for so many minutes (docs/internals/soak.md); needs root.
campaign MINUTES="60" *ARGS: _dist
    MUSTER_BIN_DIR="{{programs}}" tests/blackbox/run campaign {{MINUTES}} {{ARGS}}

# Faults and simulations for so many minutes, one table, and then the campaign for as long (docs/internals/soak.md); needs root.
soak MINUTES="60" *ARGS: _dist
    @# The tools do not measure their own speed. With 'repository' selected, they reuse the build of 'cargo test --workspace'.
    cargo build --profile test --workspace --features muster-tools/tools --bin soak --bin fullstack --test repository
    just _stage soak debug/soak debug/fullstack
    "{{target}}/soak/soak" {{MINUTES}} {{ARGS}}
    {{ if ARGS =~ "--only" { "" } else { "just campaign " + MINUTES } }}

# The core simulation for so many minutes, on all processors: counts, and every seed in which something went wrong.
survey MINUTES="60":
    cargo run --release -p muster-tools --features tools --bin sim -- survey {{MINUTES}}

# One seed of the core simulation, line by line: of the sound protocol, or of a mutant of docs/internals/proof.md.
replay SEED MUTANT="sound":
    cargo run --quiet --profile test -p muster-tools --features tools --bin sim -- replay {{SEED}} {{MUTANT}}

# The models of the lease protocol, the large ones too.
models:
    MUSTER_MODEL_LONG=1 cargo test --release -p muster-sim --test protocol -- lease_model --nocapture

# libFuzzer on one target for so many seconds (docs/decisions/0018); finds go to target/fuzz/found/TARGET.
fuzz TARGET SECONDS="300":
    command -v cargo-fuzz >/dev/null || cargo install --locked cargo-fuzz
    mkdir -p target/fuzz/corpus/{{TARGET}} target/fuzz/found/{{TARGET}}
    cd tests/fuzz && CARGO_TARGET_DIR=../../target/fuzz cargo fuzz run --fuzz-dir . -s none --no-cfg-fuzzing {{TARGET}} \
        ../../target/fuzz/corpus/{{TARGET}} corpus/{{TARGET}} -- -max_total_time={{SECONDS}} -rss_limit_mb=2048 \
        -timeout=10 -max_len=8192 -artifact_prefix=../../target/fuzz/found/{{TARGET}}/

# All targets, one after the other, so many seconds each.
fuzz-all SECONDS="300":
    for target in tests/fuzz/fuzz_targets/*.rs; do just fuzz $(basename $target .rs) {{SECONDS}} || exit 1; done

# Writes the generated tables of docs/internals/proof.md.
proof-tables:
    MUSTER_WRITE_DOCS=1 MUSTER_LONG=1 cargo test --workspace --test protocol -- every_mutant sound_rules

# Writes the generated tables of docs/reference/json.md and docs/reference/events.md.
reference:
    MUSTER_WRITE_DOCS=1 cargo test --workspace --test reference

# One run of the simulated stack, with its story.
story SEED *ARGS:
    cargo test -q --workspace --test fullstack -- --seed {{SEED}} {{ARGS}}

# In how many seeds the simulated stack sees each thing that is broken on purpose.
mutants-fullstack SEEDS="100":
    cargo test --release -p muster-fullstack --test fullstack -- --mutants {{SEEDS}}

# The long form of the simulated stack.
soak-fullstack SEEDS="20000":
    MUSTER_FULLSTACK_SEEDS={{SEEDS}} cargo test --release -p muster-fullstack --test fullstack

# The .deb and the .rpm in target/packages; 'just packages arm64' cross-builds them into target/packages-arm64.
packages *ARCHITECTURE:
    deploy/packages/build {{ARCHITECTURE}}

# Checks the preconditions of a release, and writes its packages, symbols and checksums to target/release-files.
release *ARGS:
    deploy/packages/release {{ARGS}}

# Installs, upgrades and removes the packages on three hosts with systemd, as the manual says; needs root, takes minutes.
try-packages:
    tests/packages/try

# Checks the .deb with lintian and dpkg in a private namespace; needs root.
check-deb:
    tests/packages/deb
