# The parts of tests/long, one function each. Each runs in a subshell.

# The last release.
released=99d06aab

long='test(/(^|::)long::/)'
# Of the long tests that start an installation, the release suite runs only these.
chosen='test(/::release::/)'
on_sql_server='binary(/^(availability_groups|persistent_chat_story|discovery)$/)'
# These raise their priority, which would starve any other test.
healed='binary(postgresql) & test(/^healing::/)'

export BATON_TEST_PROGRAMS="$PWD/target/simulation"

# Builds the test executables, and optimized programs for them to start.
programs() {
    # shellcheck disable=SC2086
    tests/setup && build_programs && cargo build --locked --profile simulation --workspace $lab_programs
}

# Runs the tests that match a filter. Further arguments are passed to the test runner.
run_tests() {
    programs || return
    set -- test_cargo nextest run --locked --workspace -E "$@"
    if [ -n "$progress" ]; then resume_tests "$progress.log" "$@"; else "$@" --ignore-default-filter --retries 0; fi
}

# Runs self-healing tests. Linux may divide the CPU between sessions, whatever the priority of their processes. Each
# PostgreSQL backend is a session, so the coordinators of all labs together would get the share of one backend.
run_healing_tests() (
    programs || exit
    if [ -z "$as_root" ] && [ -e /proc/self/autogroup ]; then
        niceness=$(awk '{ print $NF }' /proc/self/autogroup)
        trap 'echo "$niceness" >/proc/self/autogroup' EXIT
        trap 'exit 1' HUP INT TERM
        echo -10 >/proc/self/autogroup
    fi
    run_tests "$@"
)

run() { cargo fmt --all --check && run_tests "not $long"; }

components() { run_tests "$long & not package(baton-system-tests)"; }

# The parts "failovers" and "tsql" run the rest.
scenarios() { run_tests "$chosen & not ($healed | $on_sql_server)"; }

failovers() { run_healing_tests "$chosen & $healed"; }

stories() { run_tests "$long & not ($healed | test(/::endurance::/))"; }

# Builds a released commit's binaries from git history. Its sources need fresh timestamps, because the next
# release's build reuses the libraries.
build_release() {
    folder=target/released/$1
    [ ! -x "$folder/programs/baton-agent" ] || [ ! -d "$folder/source" ] || return 0
    git cat-file -e "$1^{commit}" 2>/dev/null || {
        echo "commit $1 is not in this clone: run \"git fetch --unshallow\" first"
        return 1
    }
    rm -rf "$folder" && mkdir -p "$folder/source" "$folder/programs" || return
    git archive "$1" | tar -x --touch -C "$folder/source" || return
    # With its own profile and flags, each release would build the libraries again.
    rm -r "$folder/source/.cargo" && sed -i '/^\[profile/,$d' "$folder/source/Cargo.toml" &&
        sed -n '/^\[profile/,$p' Cargo.toml >>"$folder/source/Cargo.toml" || return
    (cd "$folder/source" && CARGO_INCREMENTAL=0 CARGO_TARGET_DIR=../../build cargo build --locked --workspace \
        --bin baton --bin baton-agent --bin baton-coordinator) || return
    for program in baton baton-coordinator baton-agent; do
        cp "target/released/build/debug/$program" "$folder/programs/" || return
    done
}

upgrade() {
    build_release "$released" && BATON_OTHER_PROGRAMS=$PWD/target/released/$released/programs \
        run_tests 'binary(system) & test(/(^|::)(rolling|mixed)::/)' --run-ignored all
}

# Packages the binaries in $2 as target/fleet/$1, with the script $3.
package_for_fleet() {
    to=$PWD/target/fleet/$1 from=$2
    rm -rf "$to" target/fleet/programs && mkdir -p target/fleet/programs || return
    for program in "$from/baton" "$from/baton-agent" "$from/baton-coordinator" target/debug/baton-lab target/debug/baton-pwsh; do
        strip -o "target/fleet/programs/${program##*/}" "$program" || return
    done
    DPKG_DEB_COMPRESSOR_LEVEL=0 "$3" --debian --programs target/fleet/programs --to "$to"
}

fleet() {
    install_for_this 'ansible-core python3-apt openssh-server openssh-client fence-agents ipmitool openipmi' \
        'Ansible, fence agents and a simulated BMC' || return
    lint=$PWD/target/ansible-lint
    [ -x "$lint/bin/ansible-lint" ] || micromamba create --yes --quiet --prefix "$lint" --channel conda-forge ansible-lint || return
    (cd deploy/ansible && PATH=$lint/bin:$PATH ANSIBLE_HOME=$lint/home ansible-lint --offline) || return
    last=target/released/$released
    programs && build_release "$released" && package_for_fleet current "$BATON_TEST_PROGRAMS" deploy/package/build || return
    package_for_fleet released "$last/programs" "$last/source/deploy/package/build" || return
    BATON_PACKAGES=$PWD/target/fleet run_tests 'binary(real) & test(/::(ansible|power_fencing)::/)' --run-ignored all
}

life() { run_tests 'binary(life) & not test(/::endurance::/)'; }

# Print the measurements even if the test passes.
endurance() { BATON_MINUTES=${BATON_MINUTES:-60} run_tests 'test(/::endurance::/)' --success-output final; }

moves() { BATON_MOVES=50 run_tests 'binary(real) & test(/^long::postgresql::/)'; }

mysql() { BATON_MOVES=${BATON_MOVES:-50} run_tests 'test(/^mysql_hosts::random_faults::/)' --success-output final; }

pgbouncer() { run_tests 'binary(real) & test(/^pgbouncer::long::/)' --success-output final; }

# Prints each round as it finishes. BATON_SEED=NUMBER replays the faults of an earlier one. An extra 25% of failovers
# run without synchronous replication. All of it takes hours: set BATON_FAILOVERS=0 for switchovers only, or
# BATON_MOVES=0 for failovers only.
postgresql() {
    BATON_MOVES=${BATON_MOVES:-200} BATON_FAILOVERS=${BATON_FAILOVERS:-200} \
        run_tests 'binary(postgresql) & test(/^long::/)' --no-capture
}

healing() { run_healing_tests "$long & $healed"; }

faults() { BATON_MINUTES=${BATON_MINUTES:-60} run_healing_tests 'test(/^healing::long::(faults|saturation)::/)' --no-capture; }

harm() {
    export BATON_MINUTES="${BATON_MINUTES:-60}" NEXTEST_SUCCESS_OUTPUT=final
    run_healing_tests 'test(/^healing::harm::long::/)' && run_tests 'binary(data_mover) & test(/^long::harm::/)'
}

archives() { BATON_MOVES=${BATON_MOVES:-20} run_healing_tests 'test(/::archive::long::.*_random_moves$/)'; }

positions() { run_healing_tests 'test(/::interrupted_moves::/)' --run-ignored only --no-capture; }

partitions() { BATON_RUNS=50 BATON_FAULTS=50 run_tests 'binary(partitions)'; }

storm() { run_tests 'test(/::reconnect_storm::/)' --run-ignored only; }

forecast() { BATON_CASES=${BATON_CASES:-100} run_healing_tests 'test(/::forecast_matches_event/)' --no-capture; }

# Installs versions of PostgreSQL from conda-forge. They work only where a test mounts their directory: at $1.
install_postgresql() {
    root=$1
    shift
    for version in "$@"; do
        prefix=$PWD/target/postgresql-versions$root/$version
        [ ! -x "$prefix/bin/postgres" ] || continue
        echo "installing from conda-forge into $prefix: PostgreSQL $version"
        micromamba create --yes --quiet --always-copy --prefix "$prefix" --relocate-prefix "$root/$version" \
            --channel conda-forge "postgresql=$version" || return
    done
}

servers() {
    install_postgresql /usr/lib/postgresql 10 12 13 17 18 && install_postgresql /opt 13 18 &&
        BATON_POSTGRESQL=$PWD/target/postgresql-versions NEXTEST_SUCCESS_OUTPUT=final \
            run_healing_tests '(binary(postgresql) & not test(/::interrupted_moves::/)) | test(/::major_upgrade::/)' \
            --run-ignored only
}

packages() { run_tests 'binary(real) & test(/::packages::/)'; }

# The binaries are linked against a glibc that the oldest system has, and packaged twice, the second time as a newer
# revision.
systems() {
    command -v debootstrap >/dev/null || install_for_this debootstrap 'fresh systems' || return
    python3 -c 'import ensurepip, venv' 2>/dev/null || install_for_this python3-venv 'a virtual environment for zig, which links the binaries' || return
    for release in bookworm bullseye; do
        root=target/systems/$release
        [ -d "$root" ] || {
            # Build in a temporary directory, so that a partial system is never used. unshare drops debootstrap's mounts
            # even if it is killed.
            made=target/$release.part
            rm -rf --one-file-system "$made" && mkdir -p target/systems &&
                unshare --mount debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus "$release" "$made" \
                    >target/debootstrap.log || {
                tail -n 5 target/debootstrap.log
                return 1
            }
            mv "$made" "$root"
        }
    done
    rm -rf target/packages/1 target/packages/2
    deploy/package/build --glibc 2.17 --to target/packages/1 &&
        deploy/package/build --glibc 2.17 --programs "target/$(uname -m)-unknown-linux-gnu/dist" \
            --revision 2 --to target/packages/2 &&
        BATON_SYSTEMS=$PWD/target/systems BATON_PACKAGES=$PWD/target/packages \
            run_tests 'binary(real) & test(/::systems::/)' --run-ignored all
}

# Installs Debian packages. Arguments: package names, and their purpose.
install_for_this() {
    echo "installing $1: $2"
    # shellcheck disable=SC2086
    install_debian $1
}

windows() {
    missing=$(deploy/windows/cargo --needs)
    is_installed wine64 || missing="$missing wine64"
    [ -z "$missing" ] || install_for_this "$missing" 'a compiler for Windows, and Wine' || return
    /usr/bin/rustc -V
    export CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUNNER="$PWD/tests/e2e/wine/wine"
    built=$PWD/target/windows/x86_64-pc-windows-gnu/debug
    # For this target, clippy asks for a const initializer even where a thread_local has one.
    lints=-Dwarnings__CLIPPY_HACKERY__-Aclippy::missing_const_for_thread_local__CLIPPY_HACKERY__
    echo 'types and lints' &&
        RUSTC_WORKSPACE_WRAPPER=/usr/bin/clippy-driver CLIPPY_ARGS=$lints \
            deploy/windows/cargo check -p baton-agent -p baton-cli -p baton-pwsh --lib --bins &&
        echo 'tests under Wine' &&
        deploy/windows/cargo test --lib -p baton-encoding -p baton-platform -p baton-cli -- \
            --skip open_reader_keeps_old_content_after_atomic_write &&
        # With the same selection, these two commands and sql-login share their libraries.
        set -- -p baton-agent -p baton-agent-actions -p baton-cli -p baton-pwsh --test windows &&
        deploy/windows/cargo build "$@" --bins &&
        # One thread: Wine loses service handles when several threads of a process call the service manager.
        deploy/windows/cargo test "$@" -- --test-threads 1 &&
        programs &&
        tests/e2e/wine/service "$built/baton-agent.exe" &&
        tests/e2e/wine/fencing "$built" &&
        tests/e2e/wine/sql-login &&
        export BATON_WINDOWS="$built" &&
        run_tests 'test(=long::release::persistent_chat_scenario_passes_all_checks)' &&
        cargo crashes --only persistent-chat --party agent --moment before --jobs 1 || return
    cat <<'LEFT_OUT'
skipped: the agent's other tests, which start bash, servers and Linux programs; and replacing a file that is
open for reading, which Wine refuses.
In the scenario, coordinators and the simulated SQL Server run on Linux; agents and the simulated PowerShell are Windows builds.
Wine does not verify permissions, service restarts, stored events or the installer: run tests/windows-server.ps1 on Windows Server.
LEFT_OUT
}

workflow() {
    install_conda actionlint:actionlint pwsh:powershell || return
    actionlint .github/workflows/*.yml && pwsh -NoProfile -NonInteractive -File tests/e2e/windows/installer.ps1
}

tsql() { parse_statements_of "$chosen & $on_sql_server"; }

syntax() { parse_statements_of "$on_sql_server & not test(/stopped_services|aborts_after/)"; }

# Microsoft's package mssql-cli contains its T-SQL parser.
parse_statements_of() {
    folder=$PWD/target/scriptdom
    library=$folder/mssqlcli/mssqltoolsservice/bin/Microsoft.SqlServer.TransactSql.ScriptDom.dll
    install_conda pwsh:powershell || return
    [ -f "$library" ] || {
        python3 -m pip --version >/dev/null 2>&1 || install_for_this python3-pip 'pip, which downloads the parser' || return
        python3 -m pip install --quiet --no-deps --target "$folder" --platform manylinux1_x86_64 mssql-cli==1.0.0 || return
    }
    export BATON_SQL_STATEMENTS="$folder/statements.jsonl"
    : >"$BATON_SQL_STATEMENTS"
    # A resumed part would skip the tests whose statements it has just discarded.
    progress=
    run_tests "$1" &&
        pwsh -NoProfile -NonInteractive -File tests/fakes/sqlserver/parse-statements.ps1 "$library" "$BATON_SQL_STATEMENTS"
}

properties() {
    # The compiler is needed too: Java runs a source file, so no prebuilt class file has to be trusted.
    java --list-modules 2>/dev/null | grep -q '^jdk.compiler' || {
        install_for_this default-jdk-headless 'Java, and its compiler' || return
    }
    run_tests 'test(/^properties::tests::java::/)' --run-ignored all
}

# Extract promtool from the package, because installing it would start a server.
monitoring() {
    PROMTOOL=$(command -v promtool) || {
        folder=$PWD/target/prometheus
        PROMTOOL=$folder/usr/bin/promtool
        [ -x "$PROMTOOL" ] || {
            echo 'extracting promtool from the prometheus package'
            mkdir -p "$folder" && (cd "$folder" && apt-get download -qq prometheus && dpkg-deb -x prometheus_*.deb .) || return
        }
    }
    export PROMTOOL
    "$PROMTOOL" check rules deploy/monitoring/baton-rules.yaml && "$PROMTOOL" test rules tests/e2e/alerts/alarms.yaml || return
    run_tests 'test(/^http::metrics::/)' --run-ignored only
}

# Saves screenshots to BATON_PICTURES if set. BATON_PICTURES=docs/images regenerates those of the README and the manual.
web() {
    missing=
    command -v chromium >/dev/null || missing=chromium
    command -v node >/dev/null || missing="$missing nodejs"
    command -v npm >/dev/null || missing="$missing npm"
    [ -z "$missing" ] || install_for_this "$missing" 'a browser and its test driver' || return
    install_conda oauth2-proxy:oauth2-proxy || return
    export BATON_SITUATIONS="$PWD/target/situations"
    # A resumed part must save the pages again.
    progress=
    mkdir -p "$BATON_SITUATIONS" && run_tests 'package(baton-console) & test(/each_situation/)' &&
        (cd tests/e2e/browser && npm ci --ignore-scripts --no-audit --no-fund --silent) &&
        node --test --test-concurrency=1 tests/e2e/browser/*.test.mjs || return
    [ -z "${BATON_PICTURES:-}" ] || node tests/e2e/browser/screenshots.mjs "$BATON_PICTURES"
}

seeds() { cargo sim --from "${BATON_SEED:-1}" --seeds 150; }
sequences() { cargo sim --from $((1000000 + ${BATON_SEED:-0})) --seeds 25; }
sites() { cargo sim --from $((2000000 + ${BATON_SEED:-0})) --seeds 60; }
outages() { cargo sim --from $((3000000 + ${BATON_SEED:-0})) --seeds "${BATON_CASES:-50}"; }
plans() { printf '%s\0' tests/simulation/plans/* | xargs -0 -n 1 -P "$(nproc)" cargo sim --no-shrink --plan; }
entries() { cargo sim --entries; }
mutations() { cargo sim --mutations; }
model() { cargo model; }
bounded() { cargo model --bounded; }
runbooks() { tests/setup && cargo crashes --sample; }

crashes() {
    tests/setup && cargo crashes --sample ${progress:+--results "$progress.cells" --resume} \
        --only avaya-pom/switchover --only genesys-framework/failover --only horizon-daas/promote-tenant \
        --only mariadb/switchover --only persistent-chat/failover --only postgresql/failover \
        --only teradata-data-mover/failover
}

matrix() {
    tests/setup && mkdir -p "$evidence" &&
        cargo crashes --results "$evidence/matrix.$(source_digest matrix).cells" --resume --minutes 30
}
